//! Property tests for the different ways in which users write a value. Every accepted spelling, and
//! the printed form, must parse to the same value.

mod haproxy;
mod values;
