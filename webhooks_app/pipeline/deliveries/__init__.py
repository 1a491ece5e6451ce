"""Changes to delivery rows that several steps and actions share: queue, order, forward and finish them."""
