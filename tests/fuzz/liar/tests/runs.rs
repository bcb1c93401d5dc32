//! A fixed amount of the search, without its steering. `scripts/fuzz liar` does the rest.

use bftfs_liar::{Options, breed, run};

#[test]
fn runs_from_seeds_break_no_rule() {
    let mut decided = 0;
    for seed in 0..200 {
        let verdict = run(&breed::generate(seed), &Options::default());
        if let Some(violation) = verdict.violation {
            let _ = run(&breed::generate(seed), &Options { trace: true, ..Options::default() });
            panic!("seed {seed}: {violation}");
        }
        decided += verdict.decided;
    }
    assert!(decided > 200 * 8, "the runs get nowhere: {decided} batches");
}

#[test]
fn any_bytes_are_a_run_that_can_be_repeated() {
    let (one, other) = (breed::generate(1), breed::generate(2));
    let bred = [breed::mutate(&one, 3), breed::cross(&one, &other, 4)];
    for input in [Vec::new(), vec![0xff; 40], one[..21].to_vec()].into_iter().chain(bred) {
        let verdict = run(&input, &Options::default());
        assert_eq!(verdict.violation, None);
        assert_eq!(verdict, run(&input, &Options::default()));
    }
}

/// Faults that many runs find, so that no change of the protocol hides them from these seeds.
#[cfg(feature = "faults")]
#[test]
fn faults_that_are_put_back_break_rules() {
    use bftfs_proto::replica::Fault;

    for (fault, rule) in [
        (Fault::LocalTime, "agreement"),
        (Fault::ReadByVersion, "reply"),
        (Fault::AnswerOnce, "liveness"),
    ] {
        let options = Options { faults: vec![fault], trace: false };
        let violation = |seed| run(&breed::generate(seed), &options).violation;
        assert!((0..1000).filter_map(violation).any(|why| why.starts_with(rule)), "{fault}");
    }
}
