package server

import (
	"context"
	"time"

	"github.com/musterhq/muster/core/authn"
)

// passWait is how long RedeemPass waits for a quorum.
const passWait = 5 * time.Second

// RedeemPass returns a login token for the user of p. Without a quorum the token is read-only, like
// that of LogInReadOnly.
func (in *Insight) RedeemPass(ctx context.Context, p *authn.Pass) (string, error) {
	s := in.server
	if s.node.Leader() != 0 {
		limited, cancel := context.WithTimeout(ctx, passWait)
		defer cancel()
		if token, err := s.rpc.RedeemPass(limited, p); err == nil || limited.Err() == nil && s.node.Leader() != 0 {
			return token, err
		}
	}
	return s.lastKnown.Redeem(p)
}
