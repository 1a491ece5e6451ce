"""Operations that can affect any number of rows, and therefore run in resumable batches.

`job` creates and cancels jobs. Each kind of job has a module with its steps, which `runner` runs.
"""
