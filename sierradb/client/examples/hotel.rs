//! A hotel whose events have changed, with an exact read model. It runs against a throw-away server.
#![expect(clippy::print_stdout, reason = "a program of its own")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb_client::store::{
    BoxError, ExpectedVersion, Filter, Json, Model, Options, ReadOptions, Receipt, Selector, Store,
    Upgrades, WorkerOptions,
};
use sierradb_client::{KeyRule, testing};
use tokio::sync::Mutex;
use uuid::Uuid;

#[derive(Serialize, Deserialize, PartialEq)]
enum FirstRelease {
    RoomBooked { room: u32 },
}

#[derive(Serialize, Deserialize, PartialEq)]
enum Hotel {
    BookingPlaced { room: u32, currency: String },
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let options = testing::ServerOptions::new().key_rule(KeyRule::Single);
    let server = testing::Server::start_with(options)?;
    let addresses = [server.address()];
    let first = Store::connect(addresses).await?;
    let booked = FirstRelease::RoomBooked { room: 7 };
    first.append("booking-old", [booked], ExpectedVersion::Empty, None).await?;

    let codec = Upgrades::new(Json).upgrade("RoomBooked", "BookingPlaced", |mut old| {
        old.as_object_mut().ok_or("no object")?.insert("currency".into(), "EUR".into());
        Ok(old)
    });
    let store = Store::<Hotel>::connect_with(Options::new(addresses), codec).await?;
    let mut events = store.read("booking-old", ReadOptions::new());
    while let Some(event) = events.next().await? {
        if let Some(Hotel::BookingPlaced { room, currency }) = event.data {
            println!("{} {room} {currency}", event.event_type);
        }
    }

    if let Err(error) = book(&store, "a", 7).await {
        println!("{error}");
    }
    let (receipt, repeated) = (book(&store, "b", 8).await?, book(&store, "b", 8).await?);
    let streams: BTreeSet<_> = receipt.versions.keys().chain(repeated.versions.keys()).collect();
    println!("{} booking", streams.len());

    project_rooms(&store, &repeated).await?;

    let erasures = Model::new(|| 0, |count, _| count).erased(|count, _type| count + 1);
    println!("{} erased", store.load(&erasures, "booking-old").await?.state);
    Ok(store.close().await?)
}

async fn book(store: &Store<Hotel>, request: &str, room: u32) -> Result<Receipt, BoxError> {
    let id = format!("book/{request}");
    let write = store.transact(Some(&id), async |tx| {
        for event in tx.query(Selector::new().name("BookingPlaced")).await? {
            if matches!(event.data, Some(Hotel::BookingPlaced { room: it, .. }) if it == room) {
                return Err(format!("room {room} is taken").into());
            }
        }
        let placed = Hotel::BookingPlaced { room, currency: "EUR".into() };
        Ok(tx.append(&format!("booking-{}", tx.uuid()), [placed])?)
    });
    write.await
}

/// The lock stands in for the transaction of a database.
#[derive(Default)]
struct Rooms {
    mark: Option<String>,
    bookings: BTreeMap<u32, (Uuid, String)>,
}

async fn project_rooms(store: &Store<Hotel>, receipt: &Receipt) -> Result<(), BoxError> {
    let rooms = Arc::new(Mutex::new(Rooms::default()));
    let (to_read, to_write) = (Arc::clone(&rooms), Arc::clone(&rooms));
    let notices = Selector::new().prefix("sierradb.erased.");
    let filter = Filter::from(Selector::new().name("BookingPlaced")).or(notices);
    let view = store.projection(filter, move || {
        let rooms = Arc::clone(&to_read);
        async move { Ok(rooms.lock().await.mark.clone()) }
    });
    let worker = view.start(WorkerOptions::new(), move |events, old, new| {
        let rooms = Arc::clone(&to_write);
        async move {
            let mut rooms = rooms.lock().await;
            if rooms.mark == old {
                rooms.mark = Some(new);
                for event in events {
                    if let Some(Hotel::BookingPlaced { room, .. }) = event.data {
                        rooms.bookings.insert(room, (event.id, event.stream));
                    }
                    rooms.bookings.retain(|_, (id, _)| !event.erased_ids.contains(id));
                }
            }
            Ok(())
        }
    })?;
    view.wait(receipt, Duration::from_secs(30)).await?;
    for (room, (_, stream)) in &rooms.lock().await.bookings {
        println!("{stream} {room}");
    }

    store.erase("booking-old", None).await?;
    view.wait_for_latest(Duration::from_secs(30)).await?;
    println!("{} left", rooms.lock().await.bookings.len());
    Ok(worker.stop().await?)
}
