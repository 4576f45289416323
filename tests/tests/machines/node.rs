//! A node that works through the API.
