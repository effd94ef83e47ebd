package registrar

import (
	"os"
	"path/filepath"
	"testing"
)

// FuzzLeaseFile opens lease files with arbitrary contents. A file must either be set aside as
// unusable or load as a valid state for this owner. If the state has a lease ID, the ID must be
// usable. The state must be unchanged after it is saved and reloaded.
func FuzzLeaseFile(f *testing.F) {
	path := filepath.Join(f.TempDir(), "lease")
	f.Add([]byte(`{"lease":"7b","epoch":5,"owner":"h1"}`))
	f.Add([]byte(`{"epoch":18446744073709551615,"owner":"h1"}` + "\n"))
	f.Add([]byte(`{"lease":"7b","epoch":5,"owner":"h2"}`))
	f.Add([]byte(`{"lease":"ffffffffffffffff","epoch":1,"owner":"h1"}`))
	f.Add([]byte(`{"lease":123,"owner":"h1"}`))
	f.Add([]byte(`{"lease":"7b","ep`))
	f.Add([]byte(`null`))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, content []byte) {
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		file, m, err := openLeaseFile(path, "h1", discard)
		if err != nil {
			t.Fatal(err)
		}
		defer file.close()
		if m != (leaseState{}) && m.Owner != "h1" {
			t.Fatalf("%s: adopted another owner's state: %+v", content, m)
		}
		if m.Lease != "" && m.id() == 0 {
			t.Fatalf("%s: lease %q would be left to expire", content, m.Lease)
		}
		if err := file.save(m); err != nil {
			t.Fatal(err)
		}
		file.close()
		file, again, err := openLeaseFile(path, m.Owner, discard)
		if err != nil || again != m {
			t.Fatalf("saved %+v, read %+v, %v", m, again, err)
		}
		file.close()
	})
}
