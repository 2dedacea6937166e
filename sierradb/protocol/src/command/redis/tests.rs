use proptest::prelude::*;

use super::*;
use crate::command::client::{
    ClientCommand, ClientFilter, ClientKind, ClientList, LibraryAttribute, ReplyMode, SkipMe,
    Switch,
};
use crate::command::test_support::*;
use crate::command::{Auth, CommandQuery, ConfigQuery, Hello, RespVersion};
use crate::limits::CLIENT_NAME_MAX_BYTES;
use bytes::Bytes;

#[test]
fn hello_parses_with_and_without_options() {
    let hello = |line: &str| match parsed(line) {
        Command::Hello(hello) => hello,
        other => panic!("{other:?}"),
    };
    assert_eq!(hello("HELLO"), Hello::default());
    assert_eq!(hello("hello 3").version, Some(RespVersion::V3));
    assert_eq!(hello("HELLO 2").version, Some(RespVersion::V2));
    let full = hello("HELLO 3 AUTH default secret SETNAME app");
    let auth = full.auth.unwrap();
    assert_eq!((auth.user.as_deref(), &*auth.password), (Some(&b"default"[..]), &b"secret"[..]));
    assert_eq!(full.name.unwrap(), "app");
    assert!(!format!("{:?}", hello("HELLO 3 AUTH default secret")).contains("secret"));
}

#[test]
fn simple_redis_commands_parse() {
    let word = |word: &'static str| Bytes::from_static(word.as_bytes());
    let rows = [
        ("PING", Command::Ping(None)),
        ("ping x", Command::Ping(Some(word("x")))),
        ("ECHO x", Command::Echo(word("x"))),
        ("TIME", Command::Time),
        ("DBSIZE", Command::DbSize),
        ("QUIT", Command::Quit),
        ("QUIT now", Command::Quit),
        ("RESET", Command::Reset),
        ("SELECT 0", Command::Select(OnlyDatabase)),
        ("AUTH p", Command::Auth(Auth { user: None, password: word("p") })),
        (
            "AUTH default p",
            Command::Auth(Auth { user: Some(word("default")), password: word("p") }),
        ),
        ("ROLE", Command::Role),
        ("MODULE LIST", Command::Module(ModuleQuery::List)),
        ("MODULE HELP", Command::Module(ModuleQuery::Help)),
        ("READONLY", Command::ReadOnly),
        ("READWRITE", Command::ReadWrite),
        ("CLUSTER SLOTS", Command::Cluster(vec![word("SLOTS")])),
        ("INFO", Command::Info(vec![])),
        ("info replication server", Command::Info(vec![word("replication"), word("server")])),
        ("CONFIG GET *", Command::Config(ConfigQuery::Get(vec![word("*")]))),
        ("CONFIG HELP", Command::Config(ConfigQuery::Help)),
    ];
    for (line, command) in rows {
        assert_eq!(parsed(line), command, "{line}");
    }
}

#[test]
fn command_introspection_subcommands_parse() {
    let word = |word: &'static str| Bytes::from_static(word.as_bytes());
    let rows = [
        ("COMMAND", CommandQuery::All),
        ("COMMAND COUNT", CommandQuery::Count),
        ("COMMAND LIST", CommandQuery::List { pattern: None }),
        ("COMMAND list FILTERBY pattern E*", CommandQuery::List { pattern: Some(word("E*")) }),
        ("COMMAND DOCS", CommandQuery::Docs(vec![])),
        ("COMMAND INFO get set", CommandQuery::Info(vec![word("get"), word("set")])),
        ("COMMAND HELP", CommandQuery::Help),
    ];
    for (line, query) in rows {
        assert_eq!(parsed(line), Command::Command(query), "{line}");
    }
}

#[test]
fn client_subcommands_parse_and_round_trip() {
    let word = |word: &'static str| Bytes::from_static(word.as_bytes());
    let library =
        ClientCommand::SetInfo { attribute: LibraryAttribute::Name, value: word("redis-py") };
    let list = ClientList { kind: Some(ClientKind::PubSub), ids: vec![1, 2] };
    let kill = ClientFilter {
        id: Some(5),
        address: Some(word("1.2.3.4:5")),
        local_address: Some(word("l")),
        kind: Some(ClientKind::Replica),
        user: Some(word("default")),
        skip_me: Some(SkipMe::No),
    };
    let rows = [
        ("CLIENT ID", ClientCommand::Id),
        ("client getname", ClientCommand::GetName),
        ("CLIENT SETNAME app", ClientCommand::SetName(word("app"))),
        ("CLIENT SETNAME ''", ClientCommand::SetName(word(""))),
        ("CLIENT SETINFO lib-name redis-py", library),
        ("CLIENT INFO", ClientCommand::Info),
        ("CLIENT LIST", ClientCommand::List(ClientList::default())),
        ("CLIENT LIST TYPE pubsub ID 1 2", ClientCommand::List(list)),
        ("CLIENT KILL 1.2.3.4:5", ClientCommand::KillAddress(word("1.2.3.4:5"))),
        (
            "CLIENT KILL ID 5 ADDR 1.2.3.4:5 LADDR l TYPE slave USER default SKIPME no",
            ClientCommand::Kill(kill),
        ),
        ("CLIENT NO-EVICT on", ClientCommand::NoEvict(Switch::On)),
        ("CLIENT NO-TOUCH OFF", ClientCommand::NoTouch(Switch::Off)),
        ("CLIENT REPLY skip", ClientCommand::Reply(ReplyMode::Skip)),
        ("CLIENT HELP", ClientCommand::Help),
    ];
    for (line, client) in rows {
        assert_eq!(parsed(line), Command::Client(client.clone()), "{line}");
        assert_round_trip(&Command::Client(client));
    }
}

#[test]
fn error_messages_match_redis() {
    let rows = [
        ("HELLO 4", "NOPROTO unsupported protocol version"),
        ("HELLO 1", "NOPROTO unsupported protocol version"),
        ("HELLO x", "ERR Protocol version is not an integer or out of range"),
        ("HELLO 3 FOO", "ERR Syntax error in HELLO option 'FOO'"),
        ("HELLO 3 AUTH default", "ERR Syntax error in HELLO option 'AUTH'"),
        (
            "HELLO 3 SETNAME 'a b'",
            "ERR Client names cannot contain spaces, newlines or special characters.",
        ),
        (
            "CLIENT SETNAME 'a b'",
            "ERR Client names cannot contain spaces, newlines or special characters.",
        ),
        (
            "CLIENT SETINFO LIB-NAME 'a b'",
            "ERR lib-name cannot contain spaces, newlines or special characters.",
        ),
        (
            "CLIENT SETINFO LIB-VER é",
            "ERR lib-ver cannot contain spaces, newlines or special characters.",
        ),
        ("CLIENT SETINFO FOO x", "ERR Unrecognized option 'FOO'"),
        ("CLIENT FOO", "ERR unknown subcommand 'FOO'. Try CLIENT HELP."),
        ("CLIENT TRACKING on", "ERR unknown subcommand 'TRACKING'. Try CLIENT HELP."),
        (
            "CLIENT MAINT_NOTIFICATIONS ON",
            "ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.",
        ),
        ("CONFIG SET a", "ERR wrong number of arguments for 'config|set' command"),
        ("CONFIG REWRITE", "ERR unknown subcommand 'REWRITE'. Try CONFIG HELP."),
        ("CLIENT", "ERR wrong number of arguments for 'client' command"),
        ("CLIENT ID x", "ERR wrong number of arguments for 'client|id' command"),
        ("CONFIG GET", "ERR wrong number of arguments for 'config|get' command"),
        ("PING a b", "ERR wrong number of arguments for 'ping' command"),
        ("TIME x", "ERR wrong number of arguments for 'time' command"),
        ("AUTH a b c", "ERR syntax error"),
        ("CLIENT NO-EVICT maybe", "ERR syntax error"),
        ("CLIENT REPLY maybe", "ERR syntax error"),
        ("CLIENT LIST FOO", "ERR syntax error"),
        ("CLIENT LIST ID", "ERR syntax error"),
        ("CLIENT LIST ID x", "ERR Invalid client ID"),
        ("CLIENT LIST TYPE x", "ERR Unknown client type 'x'"),
        ("CLIENT KILL ID x", "ERR client-id should be greater than 0"),
        ("CLIENT KILL ID 0", "ERR client-id should be greater than 0"),
        ("CLIENT KILL ID 1 SKIPME x", "ERR syntax error"),
        ("CLIENT KILL FOO 1", "ERR syntax error"),
        ("CLIENT KILL ID 1 ADDR", "ERR syntax error"),
        ("COMMAND LIST FILTERBY MODULE x", "ERR syntax error"),
        ("COMMAND FOO", "ERR unknown subcommand 'FOO'. Try COMMAND HELP."),
        ("SELECT 1", "ERR DB index is out of range"),
        ("SELECT -1", "ERR DB index is out of range"),
        ("SELECT x", "ERR value is not an integer or out of range"),
        ("FOO k", "ERR unknown command 'FOO', with args beginning with: 'k' "),
        (
            "PUBLISH c m",
            "ERR unknown command 'PUBLISH', with args beginning with: 'c' 'm' (EAPPEND <stream_id> <event_name> PAYLOAD <data> stores an event and sends it to all subscribers)",
        ),
    ];
    for (line, text) in rows {
        assert_eq!(refused(line), text, "{line}");
    }
}

#[test]
fn overlong_client_names_are_rejected() {
    let longest = "n".repeat(CLIENT_NAME_MAX_BYTES);
    for start in ["HELLO 3 SETNAME", "CLIENT SETNAME", "CLIENT SETINFO LIB-VER"] {
        parsed(&format!("{start} {longest}"));
        let text = refused(&format!("{start} {longest}n"));
        assert!(text.ends_with("cannot be longer than 1024 bytes, but got 1025."), "{text}");
    }
}

#[test]
fn commands_have_their_documented_arity() {
    let listed = [
        ("EAPPEND", -3),
        ("EMAPPEND", -4),
        ("EGET", -2),
        ("ESCAN", -2),
        ("EPSCAN", -2),
        ("ESVER", -2),
        ("EPSEQ", 2),
        ("ESUB", -2),
        ("EPSUB", -2),
        ("EACK", 3),
        ("EUNSUB", 2),
        ("HELLO", -1),
        ("AUTH", -2),
        ("PING", -1),
        ("ECHO", 2),
        ("QUIT", -1),
        ("RESET", 1),
        ("SELECT", 2),
        ("TIME", 1),
        ("DBSIZE", 1),
        ("CLIENT", -2),
        ("COMMAND", -1),
        ("INFO", -1),
        ("CONFIG", -2),
        ("ROLE", 1),
    ];
    for (name, arity) in listed {
        let spec = crate::command::table::find(name.as_bytes()).unwrap();
        assert_eq!(spec.arity, arity, "{name}");
    }
}

#[test]
fn commands_allowed_before_login_and_in_subscriber_mode_match_the_expected_lists() {
    let names = |which: fn(&crate::command::Spec) -> bool| -> Vec<&str> {
        let specs = crate::command::table::COMMANDS.iter();
        specs.filter(|spec| which(spec)).map(|spec| spec.name).collect()
    };
    let before_login = names(crate::command::Spec::runs_before_login);
    assert_eq!(before_login, ["AUTH", "HELLO", "QUIT", "RESET"]);
    let subscriber = names(crate::command::Spec::runs_in_subscriber_mode);
    assert_eq!(
        subscriber.join(" "),
        "EACK EPSUB ESUB EUNSUB PING PSUBSCRIBE PUNSUBSCRIBE QUIT RESET SUBSCRIBE UNSUBSCRIBE"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn connection_commands_round_trip(
        user in any_bytes(),
        password in any_bytes(),
        name in "[!-~]{0,8}",
        list in prop::collection::vec(any_bytes(), 1..4),
    ) {
        let auth = Auth { user: Some(user), password: password.clone() };
        let hello = Hello {
            version: Some(RespVersion::V3),
            auth: Some(auth.clone()),
            name: Some(Bytes::from(name)),
            ..Hello::default()
        };
        assert_round_trip(&Command::Hello(hello));
        assert_round_trip(&Command::Auth(auth));
        assert_round_trip(&Command::Auth(Auth { user: None, password: password.clone() }));
        assert_round_trip(&Command::Ping(Some(password.clone())));
        assert_round_trip(&Command::Echo(password.clone()));
        assert_round_trip(&Command::Info(list.clone()));
        assert_round_trip(&Command::Cluster(list.clone()));
        assert_round_trip(&Command::Config(ConfigQuery::Get(list.clone())));
        assert_round_trip(&Command::Command(CommandQuery::Docs(list.clone())));
        assert_round_trip(&Command::Command(CommandQuery::Info(list)));
        let pattern = Some(password);
        assert_round_trip(&Command::Command(CommandQuery::List { pattern }));
    }
}
