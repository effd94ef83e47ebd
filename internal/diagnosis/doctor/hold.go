package doctor

import (
	"fmt"
	"maps"
	"slices"
)

const removeHold = "remove --max-feature-level or MUSTER_MAX_FEATURE_LEVEL from each member, and restart one member at a time."

// Holds yields the effect of each value of --max-feature-level among the members, and what to do
// next. A hold is the operator's choice, so it is not a trouble.
func (e *Exam) Holds(yield func(state, remedy string) bool) {
	holders, level := map[int][]string{}, 0
	for _, m := range e.measured() {
		if held := m.Vitals.MaxLevel; held > 0 {
			holders[held] = append(holders[held], m.name())
		}
		level = max(level, m.Vitals.ClusterLevel)
	}
	for _, held := range slices.Sorted(maps.Keys(holders)) {
		setting := fmt.Sprintf("--max-feature-level %d on %s", held, e.joinNames(holders[held]))
		state := fmt.Sprintf("The feature level is held at %d by %s.", level, setting)
		remedy := "The members can go back to a release that supports this level. To finish the upgrade, " + removeHold
		switch {
		case held < level:
			state = fmt.Sprintf("%s holds nothing: the cluster has already reached feature level %d.", setting, level)
			remedy = fmt.Sprintf("A release that supports only level %d can no longer open the data. To finish the upgrade, %s", held, removeHold)
		case held > level:
			state = fmt.Sprintf("%s does not hold the cluster's feature level, which is %d.", setting, level)
			remedy = fmt.Sprintf("To keep this level through an upgrade, set the limit to %d. Otherwise, %s", level, removeHold)
		}
		if !yield(state, remedy) {
			return
		}
	}
}
