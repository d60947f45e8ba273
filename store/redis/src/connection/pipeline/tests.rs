use super::*;

fn get(key: &'static str) -> Call {
    Call::Get(key.into())
}

fn pipeline(keys: &[&'static str]) -> Pipeline {
    let mut pipeline = Pipeline::default();
    for key in keys {
        pipeline.push_call(get(key), Freshness::Latest, 100);
    }
    pipeline
}

/// Ends the call in flight with these replies.
fn end(pipeline: &mut Pipeline, replies: &[i64]) {
    pipeline.end();
    for reply in replies {
        pipeline.answer_first(Reply::Integer(*reply));
    }
}

fn answers(pipeline: &mut Pipeline) -> Vec<Reply> {
    std::iter::from_fn(|| pipeline.next_answer().map(|answer| answer.reply)).collect()
}

#[test]
fn one_call_runs_at_a_time_and_its_unanswered_commands_wait_again() {
    let mut pipeline = pipeline(&["a", "b", "c"]);
    assert_eq!([pipeline.begin(), pipeline.begin()], [Some(get("a")), None]);
    end(&mut pipeline, &[]);
    assert_eq!(pipeline.begin(), Some(get("a")));
    end(&mut pipeline, &[0, 1]);
    assert_eq!(pipeline.begin(), Some(get("c")));
    end(&mut pipeline, &[2]);
    assert_eq!(pipeline.begin(), None);
    assert_eq!(answers(&mut pipeline), [0, 1, 2].map(Reply::Integer));
    assert_eq!((pipeline.len(), pipeline.bytes()), (0, 0));
}

#[test]
fn immediate_replies_wait_for_earlier_commands() {
    let mut pipeline = pipeline(&["a"]);
    pipeline.push_answer(Reply::simple("PONG"), Some(Protocol::Resp3));
    assert_eq!(pipeline.next_answer(), None);
    pipeline.answer_first(Reply::OK);
    let protocols = std::iter::from_fn(|| pipeline.next_answer().map(|it| it.new_protocol));
    assert_eq!(Vec::from_iter(protocols), [None, Some(Protocol::Resp3)]);
}

#[test]
fn commands_that_fail_unsent_keep_their_places_among_the_replies() {
    let mut pipeline = pipeline(&["down", "a", "down", "b"]);
    pipeline.fail_waiting(&Reply::Integer(-1), |call| *call == get("down"));
    assert_eq!(pipeline.begin(), Some(get("a")));
    end(&mut pipeline, &[1, 3]);
    assert_eq!(answers(&mut pipeline), [-1, 1, -1, 3].map(Reply::Integer));
    assert_eq!(pipeline.bytes(), 0);
}

#[test]
fn an_abandoned_command_takes_all_later_ones_with_it() {
    let mut pipeline = pipeline(&["a", "b"]);
    pipeline.push_answer(Reply::OK, None);
    pipeline.answer_first(Reply::Integer(0));
    pipeline.abandon();
    assert_eq!(pipeline.begin(), None);
    assert_eq!(answers(&mut pipeline), [Reply::Integer(0)]);
    assert_eq!((pipeline.len(), pipeline.bytes()), (0, 0));
}
