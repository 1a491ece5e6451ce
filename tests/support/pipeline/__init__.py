"""Create events and endpoints, and run the pipeline step by step with a fake transport."""
