package archive

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestRetentionAllowsForWrongClocks(t *testing.T) {
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		named []int // the day in the names of each day's base and segments
		want  string
	}{
		"a steady clock":          {[]int{0, 1, 2, 3, 4, 5}, "[0 1]"},
		"behind for four days":    {[]int{0, 1, 1, 1, 1, 5}, "[]"},
		"once years ahead":        {[]int{0, 999, 999, 999, 999, 999}, "[0 1]"},
		"behind before retention": {[]int{0, 0, 2, 3, 4, 5}, "[0 1]"},
	} {
		timeline := TimelineName(epoch, history, 1)
		var objects []Object
		for i, named := range c.named {
			index, stamp := uint64(i+1), epoch.Add(time.Duration(named)*day).UnixNano()
			objects = append(objects,
				Object{Name: Segment{Timeline: timeline, First: index, Last: index, Revision: int64(index), Time: stamp}.Name()},
				Object{Name: Base{Timeline: timeline, Position: Position{index, int64(index), stamp}}.Name()},
				Object{Name: Verification{Timeline: timeline, BaseIndex: index, LastIndex: index, Time: epoch.Add(time.Duration(i) * day), OK: true}.Name()})
		}
		deleted := []uint64{}
		for _, o := range NewCatalog(objects).Expire(timeline, epoch.Add(5*day+time.Hour), 3*day).Delete {
			if strings.Contains(o.Name, "/base/") {
				deleted = append(deleted, parseObject(o).(Base).Index-1)
			}
		}
		if fmt.Sprint(deleted) != c.want {
			t.Errorf("%s: deleted the bases of the days %v, want %s", name, deleted, c.want)
		}
	}
}
