//! Evaluates models.
