package consul

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestRepeatedLookupsShareTheirEncoding(t *testing.T) {
	inBubble(t, func(r *rig) {
		bodies := func() map[*body]bool {
			c := &r.api.Load().bodies
			c.mu.Lock()
			defer c.mu.Unlock()
			found := map[*body]bool{}
			for _, b := range c.known {
				found[b] = true
			}
			return found
		}
		r.write("inst web/a 10.0.0.1:80", "inst web/b 10.0.0.2:80")
		r.pass(time.Second)

		for _, query := range []string{"", "consistent", "near=_agent"} {
			before := len(bodies())
			r.do("GET health/service/web?"+query).is(200, "10.0.0.1")
			first := bodies()
			r.do("GET health/service/web?"+query).is(200, "10.0.0.1")
			if len(first) != before+1 || !maps.Equal(first, bodies()) {
				r.Errorf("%q: the second lookup was encoded again", query)
			}
		}

		for i := range 5 {
			address := fmt.Sprintf("10.0.1.%d", i)
			golden.Write(r.T, r.direct, "inst web/a "+address+":80")
			r.do("GET health/service/web?consistent").is(200, address)
		}
	})
}

func TestNearOnlyRearrangesASharedResult(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst web/a 10.0.0.1:80 node=h2 zone=z2", "inst web/b 10.0.0.2:80 node=h3 zone=z3",
			"inst web/c 10.0.0.3:80 node=h4 zone=z3")
		r.pass(time.Second)
		elements := func(path string) (list []string) {
			var raw []json.RawMessage
			must.Do(r.T, json.Unmarshal(r.do("GET "+path).is(200).Body.Bytes(), &raw))
			for _, e := range raw {
				list = append(list, string(e))
			}
			return list
		}

		for _, path := range []string{"health/service/web?", "catalog/service/web?pretty&", "health/checks/web?"} {
			want, firsts := slices.Sorted(slices.Values(elements(path))), map[string]bool{}
			for range 40 {
				for near, index := range map[string]int{"h2": 0, "h3": 2} {
					got := elements(path + "near=" + near)
					at := slices.IndexFunc(got, func(e string) bool { return strings.Contains(e, `"h2"`) })
					if !slices.Equal(slices.Sorted(slices.Values(got)), want) || at != index {
						r.Fatalf("%snear=%s: got %q", path, near, got)
					}
					firsts[got[0]] = true
				}
			}
			if len(firsts) != 3 {
				r.Errorf("%s: %d instances came first, want all 3", path, len(firsts))
			}
		}
	})
}
