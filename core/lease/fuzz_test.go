package lease_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/internal/testutil/fuzzrand"
)

// FuzzTable attaches keys, detaches them and revokes leases. The table must match a simple map, and
// published views must never change.
func FuzzTable(f *testing.F) {
	const grant, revoke, attach, detach, note, publish = 0, 1, 2, 3, 4, 5
	f.Add([]byte{grant, 1, 9, attach, 1, 1, attach, 1, 2, publish, 0, 0, detach, 1, 1, publish, 0, 0, revoke, 1, 0})
	f.Add([]byte{grant, 2, 9, grant, 2, 8, note, 2, 4, attach, 3, 1, publish, 0, 0, note, 2, 0, revoke, 3, 0, revoke, 2, 0})
	f.Add(slices.Repeat([]byte{grant, 0, 1, attach, 0, 7, attach, 0, 8, revoke, 0, 0}, 20))
	f.Fuzz(func(t *testing.T, b []byte) {
		s := fuzzrand.ScriptOf(b, 3000)
		table := lease.NewTable()
		leases, keys := map[int64]lease.Lease{}, map[int64]map[string]bool{}
		type published struct {
			view *lease.TableView
			text string
		}
		var kept []published
		for s.Left() {
			// The IDs include negative ones and 0.
			op, id, arg := int64(s.Next())%6, int64(s.Next())-16, int64(s.Next())
			key := fmt.Sprint(arg % 100)
			old, exists := leases[id]
			var err, want error
			switch op {
			case grant:
				err = table.Grant(id, arg)
				switch {
				case id == 0:
					want = lease.ErrNotFound
				case exists:
					want = lease.ErrExists
				default:
					leases[id] = lease.Lease{ID: id, TTL: arg}
				}
			case revoke:
				var gone [][]byte
				gone, err = table.Revoke(id)
				if !exists {
					want = lease.ErrNotFound
					break
				}
				if got := fmt.Sprintf("%s", gone); got != fmt.Sprint(slices.Sorted(maps.Keys(keys[id]))) {
					t.Fatalf("with lease %d go %s, want %v", id, got, keys[id])
				}
				delete(leases, id)
				delete(keys, id)
			case attach:
				if !exists {
					continue // Attach requires an existing lease
				}
				table.Attach([]byte(key), id)
				if keys[id] == nil {
					keys[id] = map[string]bool{}
				}
				keys[id][key] = true
			case detach:
				table.Detach([]byte(key), id)
				delete(keys[id], key)
			case note:
				err = table.Checkpoint(id, arg)
				if !exists {
					want = lease.ErrNotFound
					break
				}
				old.Remaining = arg
				leases[id] = old
			case publish:
				v := table.Publish()
				kept = append(kept, published{v, tableText(v)})
			}
			if !errors.Is(err, want) || err != nil && want == nil {
				t.Fatalf("operation %d on lease %d: got %v, want %v", op, id, err, want)
			}
		}
		v := table.Publish()
		if v.Len() != len(leases) || table.Len() != len(leases) {
			t.Fatalf("%d and %d leases, want %d", v.Len(), table.Len(), len(leases))
		}
		for id, l := range leases {
			got, ok := v.Lookup(id)
			if attached := fmt.Sprintf("%s", v.Keys(id)); !ok || got != l || attached != fmt.Sprint(slices.Sorted(maps.Keys(keys[id]))) {
				t.Fatalf("lease %+v with %v is %+v (%v) with %s", l, keys[id], got, ok, attached)
			}
		}
		for i, p := range kept {
			if now := tableText(p.view); now != p.text {
				t.Fatalf("view %d changed from %s to %s", i, p.text, now)
			}
		}
	})
}

func tableText(v *lease.TableView) string {
	var b []byte
	v.Each(func(l lease.Lease) bool {
		b = fmt.Appendf(b, "%+v %s\n", l, v.Keys(l.ID))
		return true
	})
	return string(b)
}
