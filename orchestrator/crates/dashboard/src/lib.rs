//! The dashboard: its pages, and the server that connects them to the API.
