//! PostgreSQL-compatible SQL sessions over a transactional key-value store.
