//! The integration tests of this package in one binary, because linking one for each file takes longer than running them.
//! `file_calls` keeps all processors busy for its whole time, so it has a binary of its own.

mod abuse;
mod auth;
mod bench;
mod certificates;
mod cli;
mod cluster;
mod consul;
mod demo;
mod differential;
mod drop_in;
mod embedded;
mod gateway;
mod health;
mod history;
mod inspection;
mod keyspaces;
mod kill_9;
mod lists;
mod maintenance;
mod memory;
mod ranged;
mod recipes;
mod releases;
mod server;
mod tls;
mod traps;
