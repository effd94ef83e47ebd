package registry_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// freeze gives a prefix a quota that allows no growth.
func (s *fullStore) freeze(prefix string) {
	_, err := s.decodeMember.Propose(s.t.Context(), machine.SetQuota, machine.PrefixQuota{Prefix: prefix}.Encode(), auth.Root, 0)
	must.Do(s.t, err)
}

func TestFailuresAndDrainsPassAFullPrefixQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFullStore(t)
		s.freeze(registry.Prefix)
		failed := registry.Health{Status: registry.StatusCritical}
		must.Do(s.t, s.registry.SetHealth(
			t.Context(), s.lease, map[registry.Ref]registry.Health{webRef("a"): failed},
		))
		draining := webInstance("b")
		draining.State = registry.StateDraining
		err := s.registry.Register(t.Context(), s.lease,
			registry.Registration{Instance: webInstance("c")}, registry.Registration{Instance: draining})
		if !errors.Is(err, sdk.ErrQuotaExceeded) || errors.Is(err, registry.ErrRemoved) {
			t.Errorf("registering c: %v", err)
		}
		s.expect("a:CRITICAL b:DRAINING")
		drain := registry.Override{Admin: registry.AdminDrain}
		_, err = registry.SetOverride(t.Context(), s.Client, webRef("a"), drain, time.Hour)
		must.Do(s.t, err)
		_, err = registry.SetNodeOverride(t.Context(), s.Client, "b", drain, time.Hour)
		must.Do(s.t, err)
	})
}

func TestRegistrationOverQuotaDoesNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFullStore(t)
		s.freeze(registry.Prefix + "inst/default/web/c")
		err := s.registry.Register(t.Context(), s.lease, registry.Registration{Instance: webInstance("c")},
			registry.Registration{Instance: webInstance("d")})
		if !errors.Is(err, sdk.ErrQuotaExceeded) {
			t.Errorf("registering c: %v", err)
		}
		s.expect("a:PASSING b:PASSING d:PASSING")
	})
}

func TestARecordOverItsQuotaStillGetsItsHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFullStore(t)
		s.freeze(registry.Prefix + "inst/")
		grown := webInstance("a")
		grown.Meta = map[string]string{"large": strings.Repeat("x", 2000)}
		for _, status := range []registry.Status{registry.StatusCritical, registry.StatusPassing} {
			err := s.registry.Register(t.Context(), s.lease,
				registry.Registration{Instance: grown, Health: &registry.Health{Status: status}})
			if !errors.Is(err, sdk.ErrQuotaExceeded) || errors.Is(err, registry.ErrRemoved) {
				t.Errorf("registering as %v: %v", status, err)
			}
			s.expect("a:" + status.String() + " b:PASSING")
		}
	})
}
