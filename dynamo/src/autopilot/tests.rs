//! Each rule of the autopilot at and just past its bound.
