package registrar

import (
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestCloneWaitsUntilItsOriginalIsSilent(t *testing.T) {
	const web, cloneAddr = "{name: web, ports: {http: 80}}", "192.0.2.99"
	synctest.Test(t, func(t *testing.T) {
		s, file, copied := newStrictStore(), leasePath(t), leasePath(t)
		wantClone := func(want bool) {
			t.Helper()
			eventually(t, s.fake, shown("web PASSING"), 0)
			for _, rec := range s.snapshot() {
				if got := rec.Instance.Endpoints[0].Addr; (got == cloneAddr) != want {
					t.Errorf("the instance is at %s", got)
				}
			}
		}
		original := s.open(t, file, web)
		pass(time.Second)
		data, err := os.ReadFile(file)
		noError(t, err, os.WriteFile(copied, data, 0o600))

		elsewhere := func(c *Config) { c.Node.Addr = cloneAddr }
		clone := s.open(t, copied, web, elsewhere)
		pass(time.Minute)
		wantClone(false)
		clone.Abandon()
		s.open(t, copied, web, elsewhere)
		pass(time.Minute)
		wantClone(false)

		original.Abandon()
		pass(DefaultTTL * 2 / 3)
		wantClone(true)
	})
}

func TestRebootAtANewAddressIsNoClone(t *testing.T) {
	const web, newAddr = "{name: web, ports: {http: 80}}", "192.0.2.99"
	for _, originalReturns := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s, file, copied := newStrictStore(), leasePath(t), leasePath(t)
			original := s.open(t, file, web)
			pass(time.Second)
			original.Abandon()
			data, err := os.ReadFile(file)
			noError(t, err, os.WriteFile(copied, data, 0o600))
			if originalReturns {
				s.open(t, file, web)
				pass(time.Second)
			}

			s.open(t, copied, web, func(c *Config) { c.Node.Addr = newAddr })
			pass(time.Second)
			eventually(t, s.fake, shown("web PASSING"), 0)
			for _, rec := range s.snapshot() {
				if got := rec.Instance.Endpoints[0].Addr; (got == newAddr) == originalReturns {
					t.Errorf("the original returns: %t; the instance is at %s", originalReturns, got)
				}
			}
		})
	}
}
