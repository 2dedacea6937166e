//! Tests the server with blocking redis-rs, async redis-rs or `sierradb-client`. The first argument selects the client.

use std::fmt::Display;
use std::time::Duration;

use futures_util::StreamExt;
use redis::{AsyncCommands as _, Commands as _, FromRedisValue, PubSubCommands as _, Value};
use sierradb_client::{
    ClientError, ClientOptions, EAppendOptions, ErrorCode, ExpectedVersion, PulledEvents, SierraAsyncClientExt,
    SierraClient, Subscription,
};

type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

fn setting(name: &str) -> String {
    std::env::var(name).expect(name)
}

fn url(port: &str, login: &str) -> String {
    format!("redis://{login}127.0.0.1:{}", setting(port))
}

fn report(step: &str, outcome: Outcome) {
    match outcome {
        Ok(()) => println!("ok {step}"),
        Err(fault) => println!("failed {step} {}", fault.to_string().replace('\n', " ")),
    }
}

fn require(is_right: bool, what: impl Display) -> Outcome {
    if is_right { Ok(()) } else { Err(what.to_string().into()) }
}

/// Returns the value of a key in a RESP3 map, or in its RESP2 form, a flat array.
fn field(value: &Value, name: &str) -> Value {
    let is_it = |key: &Value| String::from_redis_value_ref(key).is_ok_and(|key| key == name);
    let found = match value {
        Value::Map(entries) => entries.iter().find(|(key, _)| is_it(key)).map(|(_, value)| value),
        Value::Array(items) => items.chunks(2).find(|pair| is_it(&pair[0])).map(|pair| &pair[1]),
        _ => None,
    };
    found.cloned().unwrap_or(Value::Nil)
}

fn append(stream: &str, name: &str) -> redis::Cmd {
    redis::cmd("EAPPEND").arg(stream).arg(name).arg("PAYLOAD").arg("{}").clone()
}

fn numbered(stream: &str) -> redis::Pipeline {
    let mut pipeline = redis::pipe();
    for number in 0..1_000 {
        pipeline.add_command(append(&format!("{stream}-{}", number % 10), "Counted"));
    }
    pipeline
}

fn in_order(replies: &[Value]) -> Outcome {
    let is_right = |(number, reply): (i64, &Value)| field(reply, "stream_version") == Value::Int(number / 10);
    require((0..).zip(replies).all(is_right) && replies.len() == 1_000, "another order")
}

fn is_conflict(outcome: redis::RedisResult<Value>) -> Outcome {
    let code = outcome.err().and_then(|error| error.code().map(str::to_owned));
    require(code.as_deref() == Some("WRONGVER"), format!("no conflict: {code:?}"))
}

fn names(message: &str, expected: &str) -> Outcome {
    let event: serde_json::Value = serde_json::from_str(message)?;
    require(event["event_name"] == expected, message)
}

fn blocking(stream: &str) -> Outcome {
    let client = redis::Client::open(url("SIERRADB_PORT", ""))?;
    let mut connection = client.get_connection()?;
    report("connect", connection.ping::<String>().map(drop).map_err(Into::into));
    let locked = redis::Client::open(url("SIERRADB_LOCKED_PORT", &format!(":{}@", setting("SIERRADB_PASSWORD"))))?;
    report("login", locked.get_connection().map(drop).map_err(Into::into));
    append(stream, "Created").exec(&mut connection)?;
    let page: Value = redis::cmd("ESCAN").arg(stream).arg("-").arg("+").query(&mut connection)?;
    report("append", require(matches!(field(&page, "events"), Value::Array(events) if events.len() == 1), "not found"));
    let again = append(stream, "Again").arg("EXPECTED_VERSION").arg("empty").query(&mut connection);
    report("conflict", is_conflict(again));
    report("pipeline", in_order(&numbered(stream).query::<Vec<Value>>(&mut connection)?));
    let (mut listener, mut at) = (client.get_connection()?, 0);
    let expected = ["Created", "Changed"];
    let seen = listener.subscribe(format!("es:stream:{stream}?from=0"), |message| {
        let payload: String = message.get_payload().unwrap_or_default();
        if names(&payload, expected[at]).is_err() {
            return redis::ControlFlow::Break(false);
        }
        at += 1;
        if at == 2 {
            return redis::ControlFlow::Break(true);
        }
        append(stream, "Changed").exec(&mut connection).expect("it was stored before");
        redis::ControlFlow::Continue
    })?;
    report("subscribe", require(seen, "other events"));
    Ok(())
}

async fn asynchronous(stream: &str) -> Outcome {
    let client = redis::Client::open(url("SIERRADB_PORT", "") + "?protocol=resp3")?;
    let mut connection = client.get_connection_manager().await?;
    report("connect", connection.ping::<String>().await.map(drop).map_err(Into::into));
    let locked = redis::Client::open(url("SIERRADB_LOCKED_PORT", &format!(":{}@", setting("SIERRADB_PASSWORD"))))?;
    report("login", locked.get_multiplexed_async_connection().await.map(drop).map_err(Into::into));
    append(stream, "Created").exec_async(&mut connection).await?;
    let page: Value = redis::cmd("ESCAN").arg(stream).arg("-").arg("+").query_async(&mut connection).await?;
    report("append", require(field(&page, "has_more") == Value::Boolean(false), "not found"));
    let again = append(stream, "Again").arg("EXPECTED_VERSION").arg("empty").query_async(&mut connection).await;
    report("conflict", is_conflict(again));
    report("pipeline", in_order(&numbered(stream).query_async::<Vec<Value>>(&mut connection).await?));
    let (mut sink, mut messages) = client.get_async_pubsub().await?.split();
    sink.subscribe(format!("es:stream:{stream}?from=0")).await?;
    append(stream, "Changed").exec_async(&mut connection).await?;
    let mut outcome = Ok(());
    for expected in ["Created", "Changed"] {
        let message = messages.next().await.ok_or("no message")?;
        outcome = outcome.and(names(&message.get_payload::<String>()?, expected));
    }
    report("subscribe", outcome);
    kill_all(&client).await?;
    let later = loop {
        // The connection manager reconnects, but the request that hit the closed connection fails.
        match append(stream, "Later").query_async::<Value>(&mut connection).await {
            Err(error) if error.is_io_error() || error.is_connection_dropped() => {}
            outcome => break outcome,
        }
    };
    report("resume", later.map(drop).map_err(Into::into));
    for fault in ["stop", "kill"] {
        have_server(fault).await?;
        let id = if fault == "stop" { "a" } else { "b" }.repeat(32);
        let lasting = append(stream, fault).arg("EVENT_ID").arg(id).clone();
        let begun = std::time::Instant::now();
        let outcome = loop {
            // An in-flight request is lost with its connection, so retry with the same event id until a reply arrives.
            match lasting.query_async::<Value>(&mut connection).await {
                Err(_) if begun.elapsed().as_secs() < 20 => {}
                outcome => break outcome,
            }
        };
        report(fault, outcome.map(drop).map_err(Into::into));
    }
    Ok(())
}

/// Asks the test runner to `stop` or `kill` the server, and waits until the server has restarted.
async fn have_server(fault: &str) -> Outcome {
    println!("please {fault}");
    let answer = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await?;
    require(answer.ok_or("nobody answers")?? == "done", "the server did not come back")
}

async fn kill_all(client: &redis::Client) -> Outcome {
    let mut other = client.get_multiplexed_async_connection().await?;
    let mut kill = redis::cmd("CLIENT");
    kill.arg("KILL").arg("TYPE").arg("normal").arg("SKIPME").arg("yes").exec_async(&mut other).await?;
    kill = redis::cmd("CLIENT");
    kill.arg("KILL").arg("TYPE").arg("pubsub").arg("SKIPME").arg("yes").exec_async(&mut other).await?;
    Ok(())
}

/// Connects over TLS as a user who may only read `order-*`, and checks that the permissions are enforced.
async fn only_orders() -> Outcome {
    let options = ClientOptions::new(&setting("SIERRADB_BOARD_URL"));
    require(options.clone().connect().await.is_err(), "an unknown authority is trusted")?;
    let board = options.trust(std::fs::read(setting("SIERRADB_AUTHORITY"))?).connect().await?;
    board.load_stream("order-1", 0).await?;
    board.subscription_manager().await?.subscribe_to_stream_from_version("order-1", 0).await?;
    let read = board.load_stream("salary-1", 0).await.err();
    let appended = board.eappend("order-1", "Placed", EAppendOptions::new()).await.err();
    let codes = [read, appended].map(|error| error.and_then(|error| error.code()));
    require(codes == [Some(ErrorCode::NoPerm); 2], format!("{codes:?}"))
}

async fn ours(stream: &str) -> Outcome {
    let client = SierraClient::connect(&url("SIERRADB_PORT", "")).await?;
    report("connect", client.ping().await.map_err(Into::into));
    let login = format!(":{}@", setting("SIERRADB_PASSWORD"));
    let locked = SierraClient::connect(&url("SIERRADB_LOCKED_PORT", &login)).await;
    report("login", locked.map(drop).map_err(Into::into));
    report("rights", only_orders().await);
    client.eappend(stream, "Created", EAppendOptions::new()).await?;
    let events = client.load_stream(stream, 0).await?;
    report("append", require(events.len() == 1, "not found"));
    let options = EAppendOptions::new().expected_version(ExpectedVersion::Empty);
    let refused = client.eappend(stream, "Again", options).await.err().and_then(|error| error.code());
    report("conflict", require(refused == Some(ErrorCode::WrongVer), "no conflict"));
    let appends = (0..1_000).map(|number| {
        let (client, stream) = (&client, format!("{stream}-{}", number % 10));
        async move { client.eappend(&stream, "Counted", EAppendOptions::new()).await }
    });
    let stored = futures_util::future::join_all(appends).await;
    report("pipeline", require(stored.iter().all(Result::is_ok), "an append failed"));
    let mut manager = client.subscription_manager().await?;
    let mut subscription = manager.subscribe_to_stream_from_version(stream, 0).await?;
    client.eappend(stream, "Changed", EAppendOptions::new()).await?;
    let mut outcome = Ok(());
    for expected in ["Created", "Changed"] {
        let message = subscription.next_message().await?.ok_or("no message")?;
        outcome = outcome.and(require(message.event.event_name == expected, "other events"));
    }
    report("subscribe", outcome);
    let before: PulledEvents = client.eread_streams(&[stream]).execute().await?;
    kill_all(&redis::Client::open(url("SIERRADB_PORT", ""))?).await?;
    client.eappend(stream, "Later", EAppendOptions::new()).await?;
    let message = subscription.next_message().await?.ok_or("no message")?;
    let pulled = client.eread_streams(&[stream]).behind(&before).execute().await?;
    let is_right = message.event.event_name == "Later" && pulled.events == [message.event];
    report("resume", require(is_right, "other events"));
    for fault in ["stop", "kill"] {
        report(fault, outlast(&client, &mut subscription, stream, fault).await);
    }
    Ok(())
}

/// Appends and subscribes across a server restart. Fails if an event is lost, duplicated or reordered.
async fn outlast(client: &SierraClient, subscription: &mut Subscription, stream: &str, fault: &str) -> Outcome {
    const COUNT: usize = 500;
    let before = client.load_stream(stream, 0).await?.len();
    let (writer, name) = (client.clone(), stream.to_owned());
    let appending = tokio::spawn(async move {
        for number in 0..COUNT {
            writer.eappend(&name, &format!("E{number}"), EAppendOptions::new()).await?;
        }
        Ok::<_, ClientError>(())
    });
    have_server(fault).await?;
    for number in 0..COUNT {
        let next = tokio::time::timeout(Duration::from_secs(30), subscription.next_message());
        let event = next.await??.ok_or("no message")?.event;
        require(event.event_name == format!("E{number}"), format!("{:?} for E{number}", event.event_name))?;
    }
    appending.await??;
    let stored = client.load_stream(stream, 0).await?.len() - before;
    require(stored == COUNT, format!("{stored} events are stored, expected {COUNT}"))
}

#[tokio::main]
async fn main() -> Outcome {
    let (which, stream) = (std::env::args().nth(1).unwrap_or_default(), setting("SIERRADB_STREAM"));
    match which.as_str() {
        "sync" => tokio::task::block_in_place(|| blocking(&stream)),
        "async" => asynchronous(&stream).await,
        _ => ours(&stream).await,
    }
}
