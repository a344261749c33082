//! Sessions on a store in memory.

#![cfg(test)]

mod compatibility;
mod concurrency;
mod copy;
mod ddl;
mod harness;
mod manual;
mod memory;
mod planning;
mod privileges;
mod protocol;
mod queries;
mod scripts;
mod spilling;
mod unsupported;
