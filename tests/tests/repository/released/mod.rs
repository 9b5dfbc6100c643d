//! Checks the two compatibility promises: programs written against a released version keep working,
//! and data that it stored can still be opened.

mod data;
mod interfaces;
