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

// NoteAnswer implements [clientinfo.Conn].
func (f *failover) NoteAnswer() { f.noteAnswer() }

// Recovered implements [clientinfo.Conn].
func (f *failover) Recovered() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.pace.ended
}
