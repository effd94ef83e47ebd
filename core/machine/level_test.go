package machine_test

import (
	"errors"
	"testing"

	"github.com/musterhq/muster/core/machine"
)

func TestFeatureLevelOnlyRisesAndStopsOlderMembers(t *testing.T) {
	r := newRig(t, machine.Config{})
	if got := r.m.Publish().Level; got != machine.FirstLevel {
		t.Fatalf("a new cluster is at level %d, want the first level, because its members may run different releases", got)
	}
	for _, tt := range []struct {
		to   machine.Level
		want error
	}{
		{machine.Latest, nil},
		{machine.Latest, machine.ErrBadVersion},
		{machine.FirstLevel, machine.ErrBadVersion},
		{machine.Latest + 1, machine.ErrUnknownCommand},
	} {
		if res := r.apply(machine.RaiseLevel, machine.EncodeRaiseLevel(tt.to)); !errors.Is(res.Err, tt.want) {
			t.Errorf("to %d: %v, want %v", tt.to, res.Err, tt.want)
		}
	}
	if got := r.m.Publish().Level; got != machine.Latest {
		t.Errorf("level %d", got)
	}
	old := newRig(t, machine.Config{Speaks: machine.FirstLevel})
	if res := old.apply(machine.RaiseLevel, machine.EncodeRaiseLevel(machine.Latest)); !machine.IsFatal(res.Err) {
		t.Errorf("a member that supports only the first feature level did not stop: %v", res.Err)
	}
}

// Checkpoints must stay readable by release 0.1.0 until the feature level is raised.
func TestCheckpointOmitsFirstLevel(t *testing.T) {
	r := newRig(t, machine.Config{})
	if _, err := machine.Restore(machine.Config{Speaks: machine.FirstLevel}, dump(t, r.m.Publish())); err != nil {
		t.Errorf("before the level was raised: %v", err)
	}
	for _, p := range dump(t, r.m.Publish())["muster"] {
		if string(p[0]) == "level" {
			t.Error("the checkpoint has a level key, which release 0.1.0 would reject")
		}
	}
	r.apply(machine.RaiseLevel, machine.EncodeRaiseLevel(machine.Latest))
	if _, err := machine.Restore(machine.Config{Speaks: machine.FirstLevel}, dump(t, r.m.Publish())); !errors.Is(err, machine.ErrNewerCheckpoint) {
		t.Errorf("afterwards: %v", err)
	}
}
