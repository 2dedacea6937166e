//! The guide's programs, other than the bank. They run against a throw-away server.
#![expect(clippy::print_stdout, reason = "a program of its own")]

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb_client::store::{
    BoxError, Error, ExpectedVersion, Filter, GroupOptions, Model, NewEvent, ReadAllOptions,
    ReadOptions, Selector, Store, WorkerOptions,
};
use sierradb_client::testing;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let server = testing::Server::start()?;
    let addresses = [server.address()];
    orders(&addresses).await?;

    let store = Store::connect(addresses).await?;
    for student in [0].into_iter().chain(0..11).chain([0]) {
        if let Err(error) = enrol(&store, 7, student).await {
            println!("{student} {error}");
        }
    }
    for (user, name) in [(17, "Alice"), (18, "alice"), (17, "Alice")] {
        let is_registered = register(&store, &format!("request-{user}"), user, name).await?;
        println!("{user} {}", if is_registered { "registered" } else { "refused" });
    }
    for order in [7, 8, 7] {
        println!("invoice {}", invoice(&store, order).await?);
    }
    Ok(())
}

#[expect(unused_assignments, reason = "an application would save the position")]
async fn orders(addresses: &[&str]) -> Result<(), BoxError> {
    #[derive(Serialize, Deserialize, PartialEq)]
    enum Order {
        OrderPlaced { total: i64 },
        OrderShipped { carrier: String },
    }

    let store = Store::<Order>::connect(addresses).await?;
    let placed = Order::OrderPlaced { total: 99 };
    store.append("order-7", [placed], ExpectedVersion::Empty, Some("place/7")).await?;
    let shipped = Order::OrderShipped { carrier: "post".into() };
    store.append("order-7", [shipped], ExpectedVersion::Exact(0), Some("ship/7")).await?;
    let mut events = store.read("order-7", ReadOptions::new());
    while let Some(event) = events.next().await? {
        println!("{} {}", event.version, event.event_type);
    }

    let mut position = None; // or the one that you saved
    let mut events = store.read_all(ReadAllOptions::new().after(position));
    while let Some(page) = events.next_page().await? {
        println!("{} events", page.len());
        position = page.last().and_then(|event| event.position);
    }

    let tagged = NewEvent::new(Order::OrderPlaced { total: 20 }).tag("customer:3");
    let receipt = store.append("order-8", [tagged], ExpectedVersion::Any, None).await?;
    let shipments = Selector::new().prefix("order-").name("OrderShipped");
    let filter = Filter::from(shipments).or(Selector::new().tag("customer:3"));
    let mut events = store.read_all(ReadAllOptions::new().filter(filter));
    while let Some(event) = events.next().await? {
        println!("{} {}", event.stream, event.event_type);
    }

    let orders = Selector::new().prefix("order-").name("OrderPlaced");
    let options = GroupOptions::new().filter(orders).tries(5).revisit(Duration::from_secs(30));
    let mailer = store.group("mailer", options).await?;
    let worker = mailer.start(WorkerOptions::new(), async |event| {
        println!("confirming {}", event.stream);
        Ok(())
    })?;
    mailer.wait(&receipt, Duration::from_secs(30)).await?;

    store.erase("order-8", Some("request-2291")).await?;
    let filter = Selector::new().prefix("sierradb.erased.");
    let mut notices = store.read_all(ReadAllOptions::new().filter(filter));
    while let Some(notice) = notices.next().await? {
        println!("{} erased", notice.erased_ids.len());
    }
    Ok(worker.stop().await?)
}

#[derive(Serialize, Deserialize, PartialEq)]
enum School {
    Enrolled { student: u64 },
    Registered { name: String },
    Issued { number: u64 },
}

async fn enrol(store: &Store<School>, course: u64, student: u64) -> Result<(), BoxError> {
    let (school, tag) = (store.tenant("school")?, format!("course:{course}"));
    let write = school.transact(None, async |tx| {
        let seats = tx.query(Selector::new().name("Enrolled").tag(&tag)).await?;
        if seats.iter().any(|seat| seat.data == Some(School::Enrolled { student })) {
            return Ok(());
        }
        if seats.len() >= 10 {
            return Err("the course is full".into());
        }
        let event = NewEvent::new(School::Enrolled { student }).tag(&tag);
        Ok(tx.append(&format!("student-{student}"), [event])?)
    });
    write.await.map(drop)
}

async fn register(store: &Store<School>, id: &str, user: u64, name: &str) -> Result<bool, Error> {
    let (users, tag) = (store.tenant("users")?, format!("name:{}", name.to_lowercase()));
    let id = format!("register/{id}");
    let write = users.transact(Some(&id), async |tx| {
        tx.require_none(Selector::new().tag(&tag))?;
        let event = NewEvent::new(School::Registered { name: name.into() }).tag(&tag);
        tx.append(&format!("user-{user}"), [event])
    });
    match write.await {
        Err(Error::Conflict { already_exists: true, .. }) => Ok(false),
        outcome => outcome.map(|_| true),
    }
}

async fn invoice(store: &Store<School>, order: u64) -> Result<u64, BoxError> {
    let count = Model::new(|| 0, |count, _| count + 1).snapshot("count-1");
    let id = format!("invoice/{order}");
    let write = store.transact(Some(&id), async |tx| {
        let number = tx.load(&count, "invoices").await? + 1;
        tx.append("invoices", [School::Issued { number }])
    });
    Ok(write.await?.versions.get("invoices").ok_or("another write has this id")? + 1)
}
