package node

import "github.com/musterhq/muster/core/machine"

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
