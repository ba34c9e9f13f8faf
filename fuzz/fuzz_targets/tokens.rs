//! Tokens and the requests about them: any bytes, or a real request with changes.
#![no_main]

use loggos_protocol::{AccessRequest, Action, Secret, Token};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let (name, logs) = ("a".to_owned(), vec!["shop/*".to_owned()]);
    let token = Token { name, logs, actions: vec![Action::Read], ..Token::default() };
    let mut changed = AccessRequest::Create(token, Secret::of_random([7; 32])).encode();
    loggos_fuzz::edit(&mut changed, data);
    for bytes in [data, &changed] {
        drop(Token::decode_all(bytes));
        if let Some(token) = Token::decode(bytes) {
            assert_eq!(token.encode(), bytes, "a token has one encoding");
        }
        if let Ok(AccessRequest::Create(token, _)) = AccessRequest::decode(bytes)
            && token.validate().is_ok()
        {
            // What a leader proposes, every replica must read.
            assert_eq!(Token::decode(&token.encode()).as_ref(), Some(&token));
            assert!(token.has(Action::Admin) || !token.sees("loggos/audit/0"));
        }
    }
});
