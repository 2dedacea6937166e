use proptest::prelude::*;

use super::*;
use crate::command::PushKind;
use crate::command::test_support::{any_uuid, any_values};
use crate::field::FieldList;
use crate::partition::PartitionId;
use crate::reply::event::tests::any_event;
use crate::reply::fields::to_resp2;
use crate::reply::{EventView, PageHead, write_event_frame, *};
use crate::value::ValueBuilder;

fn any_tagged() -> impl Strategy<Value = TaggedEvent> {
    (any_event(), any_values()).prop_map(|(event, tags)| TaggedEvent::new(event, tags))
}

fn tags(event: &TaggedEvent) -> impl Iterator<Item = &[u8]> {
    event.tags.iter().map(|tag| &**tag)
}

fn both_forms(write: impl FnOnce(&mut ValueBuilder)) -> [Value; 2] {
    let value = Value::collect(write);
    [value.clone(), to_resp2(value)]
}

fn last_key(value: &Value) -> Option<&str> {
    Fields::of(value).unwrap().keys().last()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn event_map_ends_with_a_tags_entry_only_if_the_event_has_tags(event in any_tagged()) {
        for map in both_forms(|sink| event.fields().write_tagged(tags(&event), sink)) {
            prop_assert_eq!(last_key(&map), Some(if event.tags.is_empty() { "payload" } else { "tags" }));
            prop_assert_eq!(TaggedEvent::read(&map), Ok(event.clone()));
            prop_assert_eq!(Event::read(&map), Ok(event.event.clone()));
        }
    }

    #[test]
    fn an_event_with_the_maximum_number_of_tags_round_trips(event in any_event()) {
        let event = TaggedEvent::new(event, (0..TAGS_MAX).map(|it| it.to_string().into()).collect());
        let map = Value::collect(|sink| event.fields().write_tagged(tags(&event), sink));
        prop_assert_eq!(TaggedEvent::read(&map), Ok(event));
    }

    #[test]
    fn tags_round_trip_through_subscription_frames(event in any_tagged(), subscription_id in any_uuid()) {
        let expected = Frame::Event { subscription_id, cursor: 3, event: Box::new(event.event.clone()) };
        for kind in [PushKind::Message, PushKind::Event] {
            for frame in both_forms(|sink| {
                let view = EventView { fields: event.fields(), tags: tags(&event), is_erased: false };
                write_event_frame(sink, kind, subscription_id, 3, view);
            }) {
                prop_assert_eq!(read_frame_tags(&frame), Ok(event.tags.clone()));
                prop_assert_eq!(Frame::read(&frame), Ok(expected.clone()));
            }
        }
        let ahead = Value::collect(|sink| write_ahead(sink, subscription_id, 0, [("tags".into(), 1)].into_iter()));
        prop_assert_eq!(read_frame_tags(&ahead), Ok(Vec::new()));
    }

    #[test]
    fn tags_round_trip_through_scan_replies(event in any_tagged(), has_more: bool) {
        let fields = FieldList::new(EventField::Tags).with(EventField::Payload);
        let rows = Value::collect(|sink| {
            PageHead::Scan { has_more }.write_start(sink, 1, 0);
            event.fields().write_row(fields, tags(&event), sink);
        });
        let maps = Value::collect(|sink| {
            PageHead::Scan { has_more }.write_start(sink, 1, 0);
            event.fields().write_tagged(tags(&event), sink);
        });
        let batch = RowBatch::read(&rows, fields).unwrap();
        prop_assert_eq!(batch.rows[0].tags.as_ref(), Some(&event.tags));
        prop_assert_eq!(RowBatch::read_maps(&maps, fields), Ok(batch));
        prop_assert_eq!(TaggedBatch::read(&maps), Ok(TaggedBatch { has_more, trimmed: 0, events: vec![event] }));
    }

    #[test]
    fn tags_and_the_has_more_flag_round_trip_through_eread_and_eall_replies(event in any_tagged(), has_more: bool, has_ahead: bool) {
        let next = vec![(Bytes::from("21"), 812)];
        let ahead = if has_ahead { vec![(Bytes::from("21"), 5)] } else { Vec::new() };
        let found = FoundEvents { events: vec![event.clone()], next: next.clone(), has_more, trimmed: 0 };
        for reply in both_forms(|sink| {
            let head = PageHead::Read { next: &next, ahead: &ahead, has_more: Some(has_more) };
            head.write_start(sink, 1, 0);
            event.fields().write_tagged(tags(&event), sink);
            head.write_end(sink, 0);
        }) {
            prop_assert_eq!(last_key(&reply), Some("has_more"));
            prop_assert_eq!(FoundEvents::read(&reply), Ok(found.clone()));
            prop_assert_eq!(read_ahead(&reply), Ok(ahead.clone()));
            prop_assert_eq!(&PulledEvents::read(&reply).unwrap().next, &next);
        }
        let page = Value::collect(|sink| {
            PageHead::All { cursor: &Cursor::default(), has_more }.write_start(sink, 1, 0);
            event.fields().write_tagged(tags(&event), sink);
        });
        prop_assert_eq!(FoundPage::read(&page), Ok(FoundPage { cursor: Cursor::default(), has_more, trimmed: 0, events: vec![event] }));
    }

    #[test]
    fn ewrite_reply_has_the_repeated_flag_as_its_last_entry(partition_key in any_uuid(), repeated: bool) {
        let appended = MultiAppended {
            partition_key,
            partition_id: PartitionId::new(21),
            first_partition_sequence: 4,
            last_partition_sequence: 4,
            events: Vec::new(),
        };
        let written = Written::new(appended.clone(), repeated);
        for reply in both_forms(|sink| written.write_to(sink)) {
            prop_assert_eq!(last_key(&reply), Some("repeated"));
            prop_assert_eq!(Written::read(&reply), Ok(written.clone()));
            prop_assert_eq!(MultiAppended::read(&reply), Ok(appended.clone()));
        }
    }
}
