//! Tests of the users file and of permission checks.

use super::*;

/// The SHA-256 hash of `abc`.
const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

fn permissions(rules: &str) -> Permissions {
    let users = Users::parse(&format!("user default on nopass {rules}")).expect("valid rules");
    users.anonymous().expect("the user needs no password").clone()
}

#[test]
fn default_user_is_unrestricted_and_needs_no_password() {
    let users = Users::default();
    assert!(!users.requires_password());
    assert!(users.anonymous().unwrap().is_unrestricted());
    assert!(users.authenticate(b"default", b"anything").is_some());
    assert!(users.authenticate(b"other", b"anything").is_none());
}

#[test]
fn authentication_needs_an_enabled_user_and_a_current_password() {
    let file = format!(
        "user a on >One >two >old <old #{ABC}\nuser b off >One\nuser c on #{ABC} >x !{ABC}"
    );
    let users = Users::parse(&file).unwrap();
    let accepts = |user: &str, password: &str| {
        users.authenticate(user.as_bytes(), password.as_bytes()).is_some()
    };
    assert!(accepts("a", "One") && accepts("a", "two") && accepts("a", "abc") && accepts("c", "x"));
    for (user, password) in [
        ("a", "one"),
        ("a", "old"),
        ("a", ""),
        ("a", ABC),
        ("A", "One"),
        ("b", "One"),
        ("c", "abc"),
    ] {
        assert!(!accepts(user, password), "{user} {password}");
    }
}

#[test]
fn file_without_default_disables_that_user() {
    let users = Users::parse("user web on >secret allcommands").unwrap();
    assert!(users.anonymous().is_none());
    assert!(users.authenticate(b"default", b"secret").is_none());
}

#[test]
fn password_is_required_only_if_no_enabled_user_lacks_one() {
    for (file, expected) in [
        ("user a on >x\nuser b on nopass", false),
        ("user a on >x\nuser b off nopass", true),
        ("user a on nopass >x", true),
        ("user a on >x nopass", false),
        ("user a on nopass resetpass >x", true),
    ] {
        assert_eq!(Users::parse(file).unwrap().requires_password(), expected, "{file}");
    }
}

#[test]
fn file_may_have_comments_a_byte_order_mark_and_crlf() {
    let users = Users::parse(
        "\u{feff}#users\r\n\r\n  # web\r\nuser b ON >p#q # nopass\r\n\tuser a on >é\r\n",
    )
    .unwrap();
    assert!(users.names().eq(["a", "b"]));
    assert!(users.requires_password());
    assert!(users.authenticate(b"b", b"p#q").is_some());
    assert!(users.authenticate(b"a", "é".as_bytes()).is_some());
}

#[test]
fn errors_give_the_position_and_never_the_password() {
    for (file, expected) in [
        ("", "no user is enabled"),
        ("user a >hunter2", "no user is enabled"),
        ("\nhunter2", "line 2: expected `user NAME"),
        ("user\u{a0}a on >hunter2", "line 1: contains a non-breaking space"),
        ("user >hunter2 on", "line 1: invalid user name"),
        ("user a on", "line 1: the user has no password"),
        ("user a on >hunter2\nuser a off", "line 2: the user is already defined"),
        ("user a on hunter2", "line 1, word 4: unknown rule"),
        ("user a on éhunter2", "line 1, word 4: unknown rule"),
        ("user a on > hunter2", "line 1, word 4: the password is empty"),
        ("user a on #hunter2", "line 1, word 4: a password hash has 64"),
        ("user a on <hunter2", "line 1, word 4: the user does not have"),
        ("user a on >x +@hunter2", "line 1, word 5: unknown category"),
        ("user a on >x +hunter2|", "line 1, word 5: invalid command name"),
        ("user a on >x ~", "line 1, word 5: the pattern is empty"),
        ("user a on >x %R~hunter2", "line 1, word 5: `%R~` and `%W~` are not"),
        ("user a on >x (+get)", "line 1, word 5: selectors are not"),
    ] {
        let error = Users::parse(file).unwrap_err();
        assert!(error.to_string().starts_with(expected), "{file}: {error}");
        assert!(!format!("{error} {error:?}").contains("hunter2"));
    }
}

#[test]
fn debug_output_has_only_names() {
    assert_eq!(format!("{:?}", Users::parse("user a on >abc").unwrap()), r#"{"a"}"#);
}

#[test]
fn last_matching_command_rule_decides() {
    let flush = Categories::WRITE.and(Categories::DANGEROUS);
    for (rules, expected) in [
        ("", false),
        ("+@write", true),
        ("+@read", false),
        ("+@all -@dangerous", false),
        ("+@all -@dangerous +FLUSHDB", true),
        ("+flushdb -@write", false),
        ("-flushdb allcommands", true),
        ("+flushdb nocommands", false),
        ("+flushdb|async", true),
        ("+flushdb|sync", false),
        ("+flushdb -flushdb|async", false),
        ("-flushdb|async +flushdb", true),
        ("+@all reset on nopass", false),
    ] {
        let allows = permissions(rules).allows_command("flushdb", Some(b"ASYNC"), flush);
        assert_eq!(allows, expected, "{rules}");
    }
    assert!(!permissions("+flushdb|async").allows_command("flushdb", None, flush));
}

#[test]
fn keys_and_channels_must_match_a_pattern() {
    let user = permissions("allkeys resetkeys ~a:* ~b allchannels resetchannels &news.*");
    assert!(user.allows_key(b"a:1") && user.allows_key(b"b"));
    assert!(!user.allows_key(b"b:1") && !user.allows_key(b"news.x"));
    assert!(user.allows_channel(b"news.x", false) && !user.allows_channel(b"a:1", false));
    assert!(user.allows_channel(b"news.*", true) && !user.allows_channel(b"news.x*", true));
    assert!(permissions("&*").allows_channel(b"news.x*", true));
}

#[test]
fn any_restriction_disables_the_fast_path() {
    assert_eq!(permissions("~* &* +@all"), Permissions::all());
    for rules in ["&* +@all", "~* +@all", "~* &*", "~* &* +@all -get"] {
        assert!(!permissions(rules).is_unrestricted(), "{rules}");
    }
}
