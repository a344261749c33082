//! The integration tests of this package in one binary, because linking one for each file takes longer than running them.
//! `sim_bugs` silences the panics of its whole process, so it has a binary of its own.

mod sim_cluster;
mod sim_consul;
mod sim_film;
mod sim_lsm;
mod sim_ranged;
mod sim_seeds;
mod sim_store;
