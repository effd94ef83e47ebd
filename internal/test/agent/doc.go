// Package agent holds tests only. They run real agents beside a real cluster on Linux, and play systemd's part in a restart.
//
// Flags lengthen them: -outage for the time without a cluster, -agents for the rolling restart, and -footprint to measure memory and
// processor time.
package agent
