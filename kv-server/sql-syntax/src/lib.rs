//! A parser of PostgreSQL's SQL dialect.
