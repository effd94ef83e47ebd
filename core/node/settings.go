package node

import (
	"cmp"

	"github.com/musterhq/muster/core/machine"
)

// proposeInitialQuota sets the quota of a cluster that was created empty. A leader calls it before it
// proposes a history ID or a cluster version, which both mark the cluster as no longer new. If the
// command is lost, then so are those, and the next leader proposes its own.
func (s *Stepper) proposeInitialQuota(v *machine.View) {
	isNew := v.ClusterVersion == "" && v.History.Lineage == 0 && v.KV.Rev() <= 1
	quota := cmp.Or(s.cfg.Settings.Quota, s.cfg.InitialQuota)
	isUnset := v.Settings.Quota == machine.DefaultSettings().Quota
	if !isNew || !isUnset || s.cfg.InitialQuota == 0 || quota == v.Settings.Quota {
		return
	}

	settings := s.cfg.Settings // a leader's flags take effect together
	settings.Quota = quota
	s.proposeInternal(machine.SetSettings, settings.Encode())
	if s.cfg.Settings.Quota == 0 {
		s.cfg.Logger.Info("setting the new cluster's quota to what fits in memory", "quota-backend-bytes", quota)
	}
}

// proposeSettings proposes the leader's flags as the cluster's settings, once per term. Limits that
// affect results are replicated so that all members reject the same requests. For example, a higher
// --quota-backend-bytes takes effect when a member with that flag becomes leader. An unset (zero)
// flag leaves its setting unchanged.
func (s *Stepper) proposeSettings(have machine.Settings) {
	want := s.cfg.Settings
	for _, f := range []struct{ want, have *int64 }{
		{&want.Quota, &have.Quota},
		{&want.MaxTxnOps, &have.MaxTxnOps},
		{&want.MaxRequestBytes, &have.MaxRequestBytes},
		{&want.MinLeaseTTL, &have.MinLeaseTTL},
		{&want.MaxLearners, &have.MaxLearners},
	} {
		if *f.want == 0 {
			*f.want = *f.have
		}
	}
	// AutoCompaction has no flag, so keep its current value.
	want.AutoCompaction = have.AutoCompaction
	if want != have {
		s.proposeInternal(machine.SetSettings, s.cfg.Settings.Encode())
	}
}
