"""The reconcile loop behind `control`: a work queue, and the threads that fill and drain it."""
