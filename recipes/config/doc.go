// Package config reads a setting that `muster ctl config publish` rolls out in stages.
//
// [Open] returns a [Value] that follows one key. During a rollout, the program is offered the new
// value before it is stored. If the program refuses it or exits, all readers return to the stored
// value. A plain put reaches all readers at once.
//
// The client needs a role with `--config PREFIX`. If it may read only the key, the Value follows
// the key, logs a warning, and takes part in rollouts once it is granted access.
//
// A Value that is cut off from the cluster keeps its content, even if that is an offer.
package config
