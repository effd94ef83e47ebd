package registry

import "testing"

func TestEffectiveStatusPrecedence(t *testing.T) {
	for _, c := range []struct {
		admin        string
		state        State
		health, want Status
	}{
		{AdminMaintenance, StateDraining, StatusCritical, StatusMaintenance},
		{AdminDrain, StateStarting, StatusCritical, StatusDraining},
		{"newer", StateUp, StatusPassing, StatusUnknown},
		{"", StateDraining, StatusPassing, StatusDraining},
		{"", StateStarting, StatusPassing, StatusStarting},
		{"", StateDraining + 1, StatusPassing, StatusUnknown},
		{"", StateUp, StatusPassing, StatusSuspect},
		{"", StateUp, StatusWarning, StatusSuspect},
		{"", StateUp, StatusCritical, StatusCritical},
		{"", StateUp, StatusUnknown, StatusUnknown},
	} {
		if got := Effective(&Instance{State: c.state}, &Health{Status: c.health}, &Override{Admin: c.admin}, true); got != c.want || got.Serving() != (got == StatusSuspect) {
			t.Errorf("%+v: got %v", c, got)
		}
	}
	if got := Effective(&Instance{}, nil, nil, true); got != StatusSuspect {
		t.Errorf("without checks: %v", got)
	}
	if o, err := DecodeOverride(Ref{}, []byte("bad")); err == nil || Effective(&Instance{}, nil, &o, false).Serving() {
		t.Errorf("an unreadable override: %+v (%v)", o, err)
	}
}

func TestStrongerNodeOverrideWinsAndKeepsWeight(t *testing.T) {
	strength := map[string]int{"": 0, AdminDrain: 1, AdminMaintenance: 2, "newer": 2}
	for own := range strength {
		for host := range strength {
			o, node := Override{Admin: own, Weight: 7, By: "ann"}, Override{Admin: host, By: "bob", Reason: "disk"}
			want := o
			if strength[host] > strength[own] {
				want = Override{Admin: host, Weight: 7, By: "bob", Reason: "node h1: disk"}
			}
			if got := o.OnNode("h1", &node); *got != want || node.Reason != "disk" || o.OnNode("h1", nil) != &o {
				t.Errorf("%q on a node with %q: %+v", own, host, got)
			}
		}
	}
	if got := (*Override)(nil).OnNode("h1", &Override{Admin: AdminDrain}); *got != (Override{Admin: AdminDrain, Reason: "node h1"}) {
		t.Errorf("the node's alone: %+v", got)
	}
}

func TestWarningWeightIsZeroOnlyIfExplicit(t *testing.T) {
	for _, c := range []struct {
		in            Instance
		e             Endpoint
		well, warning uint32
	}{
		{Instance{Weight: 5}, Endpoint{}, 5, 1},
		{Instance{WarnWeight: 30}, Endpoint{}, 100, 30},
		{Instance{WarnWeight: 30}, Endpoint{Weight: 20}, 20, 20},
		{Instance{Zero: Zeros{Weight: true}}, Endpoint{}, 0, 0},
		{Instance{Zero: Zeros{Weight: true}}, Endpoint{Weight: 40}, 40, 4},
		{Instance{Zero: Zeros{WarnWeight: true}}, Endpoint{}, 100, 0},
		{Instance{}, Endpoint{ZeroWeight: true}, 0, 0},
	} {
		if well, warning := c.in.WeightAt(&c.e, StatusSuspect), c.in.WeightAt(&c.e, StatusWarning); well != c.well || warning != c.warning {
			t.Errorf("%+v: %d and %d", c, well, warning)
		}
	}
}

func TestSameStatusComparesAllChecks(t *testing.T) {
	all := []*Health{nil, {}, {Status: StatusPassing}}
	for _, checks := range []map[string]Status{{"a": StatusUnknown}, {"b": StatusUnknown}, {"a": StatusPassing}} {
		all = append(all, &Health{Checks: checks})
	}
	for _, a := range all {
		for _, b := range all {
			if a.SameStatus(b) != (a == b) {
				t.Errorf("%+v and %+v", a, b)
			}
		}
	}
	if !all[1].SameStatus(&Health{Reason: "why", SinceUnixMS: 1, Transitions: 1}) || Worst(StatusWarning, StatusCritical, StatusWarning) != StatusCritical {
		t.Error("the reason counts, or the worst check doesn't")
	}
}
