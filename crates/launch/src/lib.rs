//! Starts runs and tasks.
