//! The lone driver.
