package archive

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/identity/historyid"
)

// A cluster is told by the lineage in its history ID, which restores and recoveries preserve.

// ErrMixed means that a restore must be told which cluster's timeline to use.
var ErrMixed = errors.New("the archive holds the backups of more than one cluster")

// lineages returns the clusters that the timelines name, in the order of their first timelines.
func (c *Catalog) lineages() (list []uint64) {
	for _, t := range c.Timelines {
		if t.History.Known() && !slices.Contains(list, t.History.Lineage) {
			list = append(list, t.History.Lineage)
		}
	}
	return list
}

// HoldsOnlyOthers reports whether the archive has timelines of other clusters, and none of the
// cluster with the given history. It is false if that history is unknown.
func (c *Catalog) HoldsOnlyOthers(history historyid.ID) bool {
	lineages := c.lineages()
	return history.Known() && len(lineages) > 0 && !slices.Contains(lineages, history.Lineage)
}

// CheckOneCluster returns an error that wraps [ErrMixed] and lists the timelines, if they belong to
// several clusters.
func (c *Catalog) CheckOneCluster() error {
	lineages := c.lineages()
	if len(lineages) < 2 {
		return nil
	}

	var choices []string
	for i, lineage := range lineages {
		for _, t := range c.Timelines {
			if t.History.Lineage != lineage {
				continue
			}
			span := "which has no base"
			if n := len(t.Intervals); n > 0 {
				span = fmt.Sprintf("from %v to %v", t.Intervals[0].From, t.Intervals[n-1].To)
			}
			choices = append(choices, fmt.Sprintf("--timeline %s of cluster %d, %s", t.Name, i+1, span))
		}
	}
	return fmt.Errorf("%w; choose %s", ErrMixed, strings.Join(choices, "; or "))
}
