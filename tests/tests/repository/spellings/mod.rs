//! Values as people type them: many spellings of a value give that value, and so does its printed form.

mod haproxy;
mod values;
