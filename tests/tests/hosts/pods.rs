//! Pods over stops, restarts and jumps of the clock.
