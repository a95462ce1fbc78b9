#![allow(unused)]

use outbox_seaorm::EventSet;

#[derive(EventSet)]
enum UserEvent {
    Registered { id: i32 },
    Renamed(String),
}

#[derive(EventSet)]
struct Both;

fn main() {}
