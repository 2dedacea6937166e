//! The members lane (4): the nodes, clients and faults of lane 2, while an operator lets nodes join, drains and removes them, and replaces
//! a disk that is lost. In the end every bucket must be where it should be, with all that was answered.

mod course;
mod operator;
mod rest;
mod story;

pub use course::{run, settings};
