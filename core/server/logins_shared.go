package server

import (
	"bytes"
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

const (
	// usesQuestion precedes a report of authn.Users.TakeUses.
	usesQuestion = "login uses 1\n"
	usesTimeout  = 5 * time.Second
)

// ShareLogin counts the latest use of a login token at this member as a use at all members.
func (in *Insight) ShareLogin(token string) { in.server.users.Share(token) }

// shareLogins reports the uses of shared tokens to the other members until the member closes.
func (s *Server) shareLogins() {
	s.insight.AnswerWith(func(question []byte) []byte {
		report, mine := bytes.CutPrefix(question, []byte(usesQuestion))
		if !mine {
			return nil
		}
		s.users.LearnUses(report)
		return []byte{}
	})
	for range retry.Ticks(s.ctx, s.users.ShareInterval()) {
		if report := s.users.TakeUses(); report != nil {
			s.sendUses(append([]byte(usesQuestion), report...))
		}
	}
}

func (s *Server) sendUses(question []byte) {
	ctx, cancel := context.WithTimeout(s.ctx, min(usesTimeout, s.users.ShareInterval()))
	defer cancel()
	var wg sync.WaitGroup
	for _, m := range s.node.View().Members {
		if m.ID != s.node.ID() {
			// After a failure, the next report names the tokens that are still in use.
			wg.Go(func() { _, _ = s.node.Query(ctx, m.ID, question) })
		}
	}
	wg.Wait()
}
