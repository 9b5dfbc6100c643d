//! The two promises: programs that were written against a released commit keep working, and what it has stored opens.

mod data;
mod interfaces;
