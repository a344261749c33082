//! Sessions on a store in memory.

#![cfg(test)]

mod batches;
mod catalog;
mod compatibility;
mod concurrency;
mod copy;
mod databases;
mod ddl;
mod harness;
mod inequalities;
mod keys;
mod large;
mod legacy;
mod manual;
mod memory;
mod online;
mod planning;
mod plans;
mod privileges;
mod protocol;
mod queries;
mod reading;
mod routines;
mod scripts;
mod search;
mod shortcuts;
mod spilling;
mod unsupported;
