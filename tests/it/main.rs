//! The integration tests: one binary, one folder for each part of the product.

mod compat;
mod consume;
mod contracts;
mod database;
mod event;
mod handler;
mod operate;
mod order;
mod passwords;
mod publish;
mod relay;
mod repo;
mod save;
mod simulation;
mod store;
mod testing;
mod upgrade;
mod web;
