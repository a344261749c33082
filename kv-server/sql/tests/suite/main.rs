//! Sessions on a store in memory.

#![cfg(test)]

mod compatibility;
mod concurrency;
mod copy;
mod databases;
mod ddl;
mod harness;
mod legacy;
mod manual;
mod memory;
mod planning;
mod privileges;
mod protocol;
mod queries;
mod scripts;
mod spilling;
mod unsupported;
