//! The library `math`. Its random numbers are those of POSIX's `lrand48`, as in Redis.

use super::Member::{Number, Rust};
use super::{LINEAR_COST, Members, return_number};
use crate::vm::frame::Frame;
use crate::vm::{Error, Result};

pub(super) const MEMBERS: Members = &[
    ("abs", LINEAR_COST),
    ("acos", LINEAR_COST),
    ("asin", LINEAR_COST),
    ("atan", LINEAR_COST),
    ("atan2", LINEAR_COST),
    ("ceil", LINEAR_COST),
    ("cos", LINEAR_COST),
    ("cosh", LINEAR_COST),
    ("deg", LINEAR_COST),
    ("exp", LINEAR_COST),
    ("floor", LINEAR_COST),
    ("fmod", LINEAR_COST),
    ("frexp", LINEAR_COST),
    ("ldexp", LINEAR_COST),
    ("log", LINEAR_COST),
    ("log10", LINEAR_COST),
    ("max", LINEAR_COST),
    ("min", LINEAR_COST),
    ("mod", LINEAR_COST),
    ("modf", LINEAR_COST),
    ("pow", LINEAR_COST),
    ("rad", LINEAR_COST),
    ("sin", LINEAR_COST),
    ("sinh", LINEAR_COST),
    ("sqrt", LINEAR_COST),
    ("tan", LINEAR_COST),
    ("tanh", LINEAR_COST),
    ("huge", Number(f64::INFINITY)),
    ("pi", Number(std::f64::consts::PI)),
    ("random", Rust(random)),
    ("randomseed", Rust(random_seed)),
];

/// Returns the generator's state for a run's seed. It depends on all bits of the seed.
pub(crate) fn initial_state(seed: u64) -> u64 {
    (seed ^ 0x330e_330e).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16
}

fn random(frame: &mut Frame<'_>) -> Result<usize> {
    let state = &frame.session().random;
    state.set(state.get().wrapping_mul(0x5_deec_e66d).wrapping_add(11) % (1 << 48));
    let fraction = f64::from((state.get() >> 17) as i32 % i32::MAX) / f64::from(i32::MAX);
    let (low, high) = match frame.argument_count() {
        0 => return return_number(frame, fraction),
        1 => (1, frame.integer(1)? as i32),
        2 => (frame.integer(1)? as i32, frame.integer(2)? as i32),
        _ => return Err(Error::new("wrong number of arguments")),
    };
    if low > high {
        return Err(Error::argument(frame.argument_count(), "interval is empty"));
    }
    let (low, high) = (f64::from(low), f64::from(high));
    return_number(frame, (fraction * (high - low + 1.0)).floor() + low)
}

fn random_seed(frame: &mut Frame<'_>) -> Result<usize> {
    let seed = frame.integer(1)? as u32;
    frame.session().random.set(u64::from(seed) << 16 | 0x330e);
    Ok(0)
}
