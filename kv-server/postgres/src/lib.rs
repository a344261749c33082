//! PostgreSQL's wire protocol for Flotilla's SQL.
