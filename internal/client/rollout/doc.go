// Package rollout publishes a key's value to its readers in stages, by the protocol in
// docs/reference/config-protocol.md.
//
// [Follow] is a reader. [Publish] and [Abort] drive a rollout, and [Read] describes it.
// Their decisions are made without I/O, by [configrecord.Selector] and by the planner. A rollout's
// progress is stored in its offer, so any number of publishers may drive it or die.
package rollout
