//! Fuzzing from a corpus: each saved input, then thousands of mutations, go through every parser.
//! Nothing may panic, and nothing may be accepted that breaks the guarantees of a block.
//!
//! `corpus/blocks.txt` has lines of hex, an arrow, and the expected result. Every input that
//! ever revealed a defect stays there.

use weft_unpack::{Block, Ends, Fragment, unpack};

fn corpus(text: &str) -> Vec<(Vec<u8>, String)> {
    text.lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| {
            let (hex, outcome) = line.split_once("-> ").expect("hex -> outcome");
            let hex = hex.trim();
            let bytes = (0..hex.len() / 2)
                .map(|index| u8::from_str_radix(&hex[index * 2..index * 2 + 2], 16).expect("hex"))
                .collect();
            (bytes, outcome.to_owned())
        })
        .collect()
}

fn of_block(bytes: &[u8]) -> String {
    match Block::decode(bytes) {
        Ok(block) => format!("{} fragments, {} bytes", block.fragments().len(), block.total_bytes()),
        Err(error) => error.to_string(),
    }
}

#[test]
fn fuzz_blocks() {
    let saved = corpus(include_str!("../corpus/blocks.txt"));
    assert!(saved.len() >= 10, "the corpus was not read");
    for (bytes, outcome) in &saved {
        assert_eq!(&of_block(bytes), outcome);
    }
    let inputs: Vec<_> = saved.into_iter().map(|(bytes, _)| bytes).collect();
    weft_fuzz::fuzz(&inputs, |bytes| {
        let Ok(block) = Block::decode(bytes) else { return };
        assert_eq!(block.encode(), bytes);
        let Ends { bounce_bytes, target_bytes } = block.ends();
        if bounce_bytes <= 1 << 16 && target_bytes <= 1 << 16 {
            // Slices check their bounds, so a fragment that got past the checks would panic here.
            let bounce = vec![7; bounce_bytes as usize];
            let mut target = vec![0; target_bytes as usize];
            unpack(&block, &bounce, &mut target).unwrap();
            assert_eq!(target.iter().filter(|byte| **byte == 7).count() as u64, block.total_bytes());
        }
    });
}

/// Prints the corpus. Run it with `--ignored --nocapture` to refresh the corpus after a deliberate change.
#[test]
#[ignore = "a tool, not a test"]
fn print_the_corpus() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let fragment = |source, length, target| Fragment { source, length, target };
    let ends = Ends { bounce_bytes: 8192, target_bytes: 4096 };
    let block = |list| Block::new(ends, list).unwrap().named(9, 1, 2).encode();
    let good = block(vec![fragment(4096, 100, 7), fragment(3, 50, 200), fragment(8000, 192, 1000)]);
    let damaged = |at: usize, bytes: &[u8]| {
        let mut block = good.clone();
        block[at..at + bytes.len()].copy_from_slice(bytes);
        block
    };
    let blocks = [
        good.clone(),
        block(vec![]),
        block(vec![fragment(0, 4096, 0)]),
        vec![],
        good[..63].to_vec(),
        good[..100].to_vec(),
        damaged(0, b"UPK2"),
        damaged(4, &[2]),
        damaged(6, &[1]),
        damaged(56, &[1]),
        damaged(8, &[1, 8]),
        damaged(8, &u32::MAX.to_le_bytes()),
        damaged(12, &[0]),
        damaged(16, &[1]),
        damaged(24, &[1]),
        damaged(24, &u64::MAX.to_le_bytes()),
        damaged(32, &[0, 4, 0]),
        damaged(64, &u32::MAX.to_le_bytes()),
        damaged(68, &[0; 4]),
        damaged(72, &u64::MAX.to_le_bytes()),
        damaged(72, &[0xC7]),
    ];
    for bytes in blocks {
        println!("{} -> {}", hex(&bytes), of_block(&bytes));
    }
}
