//! Topics and groups beside a slow, dead or confused member.
