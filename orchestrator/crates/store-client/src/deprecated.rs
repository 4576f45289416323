//! Former names of public items, kept so that programs which use them still compile.

use crate::{RangeResponse, TxnResponse};

/// The former name of [`RangeResponse`].
#[deprecated(note = "renamed to `RangeResponse`")]
pub type RangeAnswer = RangeResponse;

/// The former name of [`TxnResponse`].
#[deprecated(note = "renamed to `TxnResponse`")]
pub type TxnAnswer = TxnResponse;
