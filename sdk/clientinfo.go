package sdk

import (
	"time"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

var _ clientinfo.Conn = (*failover)(nil)

// OneUser implements [clientinfo.Conn].
func (f *failover) OneUser() bool {
	_, fixed := f.cfg.Tokens.(fixedToken)
	return fixed || f.cfg.Tokens == nil
}

// CallTimeout implements [clientinfo.Conn].
func (f *failover) CallTimeout() time.Duration { return f.cfg.Timeout }
