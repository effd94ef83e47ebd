// Package agent tests real agents against a real cluster on Linux. The tests act as systemd
// when an agent restarts.
//
// Flags enable longer runs: -outage sets the length of the cluster outage, -agents sets the number
// of agents in the rolling restart, and -footprint measures memory and CPU time.
package agent
