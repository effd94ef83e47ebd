package keysync

import "testing"

func TestAStoppedUndoNeedsSavingWhileItHasValuesToWrite(t *testing.T) {
	undo := func(changes ...Change) *Plan { return &Plan{Changes: changes, fromHistory: true} }
	begun := Result{Before: 7}
	for _, tt := range []struct {
		name   string
		plan   *Plan
		result Result
		want   bool
	}{
		{"a key to create", undo(Change{Action: Create, made: true}, Change{Action: Create}), begun, true},
		{"a key to update", undo(Change{Action: Delete}, Change{Action: Update}), begun, true},
		{"the state of a delayed item", undo(Change{Action: Create, kind: itemState, lease: 1}), begun, true},
		{"only deletions", undo(Change{Action: Create, made: true}, Change{Action: Delete}), begun, false},
		{"a dropped change", undo(Change{Action: Create, skip: InUse}), begun, false},
		{"a leased record", undo(Change{Action: Create, lease: 1}), begun, false},
		{"a record that needs a lease", undo(Change{Action: Create, needsLease: true}), begun, false},
		{"nothing was written", undo(Change{Action: Create}), Result{}, false},
		{"an import from a file", &Plan{Changes: []Change{{Action: Create}}}, begun, false},
	} {
		if got := tt.plan.NeedsSaving(tt.result); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}
