use serde::Deserialize;

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shop {
    Opened,
    #[serde(alias = "Charged")]
    Paid {
        to: Option<String>,
        amount: Option<u128>,
    },
    #[serde(rename = "\"weighed\":")]
    Weighed(f64),
    Moved(u8, u8),
    Nested(Box<Shop>),
}

fn decode(event_type: &str, payload: &str) -> Result<Option<Shop>, BoxError> {
    Json.decode(event_type, payload.as_bytes())
}

#[test]
fn a_variant_is_stored_as_its_name_and_content() {
    let paid = Shop::Paid { to: Some("é".into()), amount: Some(1 << 64) };
    for (data, name, payload) in [
        (Shop::Opened, "Opened", "{}"),
        (paid, "Paid", r#"{"to":"é","amount":18446744073709551616}"#),
        (Shop::Weighed(1.5), "\"weighed\":", "1.5"),
        (Shop::Moved(1, 2), "Moved", "[1,2]"),
    ] {
        assert_eq!(Json.encode(&data).unwrap(), (name.into(), payload.into()));
        assert_eq!(decode(name, payload).unwrap(), Some(data));
    }
    assert_eq!(decode("Charged", "").unwrap(), Some(Shop::Paid { to: None, amount: None }));
}

#[test]
fn an_unknown_type_has_no_data_but_an_invalid_payload_is_an_error() {
    assert_eq!(decode("Closed", "not JSON").unwrap(), None);
    for (name, payload) in [("Paid", "{} {}"), ("Paid", "[]"), ("Nested", "\"Closed\"")] {
        assert!(decode(name, payload).is_err(), "{payload}");
    }
}

#[test]
fn a_catch_all_variant_takes_unknown_types() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Lenient {
        #[serde(other)]
        Other,
    }
    assert_eq!(Json.decode("Closed", b"\xff").unwrap(), Some(Lenient::Other));
}

#[test]
fn data_that_cannot_be_read_back_is_refused() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Opened,
    }
    assert_eq!(Json.encode(&Tagged::Opened).unwrap_err().to_string(), NOT_AN_ENUM);
    assert!(Json.encode(&Shop::Weighed(f64::NAN)).is_err());
    assert!(encode_state(&Some(None::<u8>)).is_err());
}
