//! Connects to a host with several addresses, some of which may drop packets ("Happy Eyeballs", RFC 8305).

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::limits::CONNECT_ATTEMPT_DELAY;

/// Returns the first connection that succeeds, or else the last error. Returns `None` if there are no addresses.
///
/// The attempts alternate between IPv6 and IPv4. The next one starts after a failure or after
/// [`CONNECT_ATTEMPT_DELAY`], and the earlier ones continue, because they may only be slow.
pub async fn connect_to_any<T, E, F: Future<Output = Result<T, E>>, S: Future<Output = ()>>(
    mut addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
    sleep: impl Fn(Duration) -> S,
) -> Option<Result<T, E>> {
    let (mut attempts, mut was_ipv4) = (Vec::new(), addresses.first()?.is_ipv6());
    loop {
        if !addresses.is_empty() {
            let next = addresses.iter().position(|it| it.is_ipv4() != was_ipv4);
            let address = addresses.remove(next.unwrap_or(0));
            was_ipv4 = address.is_ipv4();
            attempts.push(Box::pin(connect(address)));
        }
        let mut delay = pin!(sleep(CONNECT_ATTEMPT_DELAY));
        let finished = poll_fn(|context| {
            for (index, attempt) in attempts.iter_mut().enumerate() {
                if let Poll::Ready(result) = attempt.as_mut().poll(context) {
                    return Poll::Ready(Some((index, result)));
                }
            }
            match addresses.is_empty() {
                true => Poll::Pending,
                false => delay.as_mut().poll(context).map(|()| None),
            }
        });
        if let Some((index, result)) = finished.await {
            drop(attempts.remove(index));
            if result.is_ok() || (attempts.is_empty() && addresses.is_empty()) {
                return Some(result);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_address_delays_the_next_one_only_briefly() {
        crate::sim::run(1, |host| async move {
            let io = &host.boot();
            // An address answers after as many milliseconds as its port says. Odd ports refuse.
            let connect = |it: SocketAddr| async move {
                io.sleep(Duration::from_millis(it.port().into())).await;
                if it.port().is_multiple_of(2) { Ok(it.port()) } else { Err(it.port()) }
            };
            for (addresses, expected, expected_ms) in [
                ("[::1]:60000 [::1]:60000 127.0.0.1:10", Ok(10), 260),
                ("[::1]:900 127.0.0.1:60000", Ok(900), 900),
                ("[::1]:900 127.0.0.1:1", Ok(900), 900),
                ("[::1]:11 [::1]:10", Ok(10), 21),
                ("[::1]:11 127.0.0.1:21", Err(21), 32),
            ] {
                let began = io.clock().now();
                let parsed = addresses.split(' ').map(|it| it.parse().unwrap()).collect();
                let result = connect_to_any(parsed, connect, |it| io.sleep(it)).await;
                let took_ms = io.clock().now().since(began).as_millis();
                assert_eq!(result, Some(expected), "{addresses}");
                assert!(took_ms.abs_diff(expected_ms) < 10, "{addresses}: {took_ms}");
            }
        });
    }
}
