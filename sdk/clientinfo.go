package sdk

import (
	"sync"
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

// SessionPool implements [clientinfo.Conn].
func (f *failover) SessionPool(create func() clientinfo.Pool) clientinfo.Pool {
	f.sessions.once.Do(func() { f.sessions.pool = create() })
	return f.sessions.pool
}

// lazyPool holds the result of [failover.SessionPool].
type lazyPool struct {
	once sync.Once
	pool clientinfo.Pool
}

func (p *lazyPool) close() {
	p.once.Do(func() {})
	if p.pool != nil {
		p.pool.Close()
	}
}
