package server

import (
	"fmt"
	"strings"
	"sync"
	"time"
)

func (s *Server) startBackground() {
	for _, run := range s.cfg.Background {
		serving := make(chan struct{})
		s.mounted = append(s.mounted, serving)
		local := s.InProcess()
		local.serving = sync.OnceFunc(func() { close(serving) })
		s.wg.Go(func() {
			defer local.Serving()
			if err := run(s.ctx, local); err != nil && s.ctx.Err() == nil {
				s.fail(err)
			}
		})
	}
}

// failUnlessClosing stops the server if serving ended with an error before Close.
func (s *Server) failUnlessClosing(what string, err error) {
	if err != nil && s.ctx.Err() == nil {
		s.fail(fmt.Errorf("serving %s to clients: %w", what, err))
	}
}

func (s *Server) fail(err error) {
	s.failOnce.Do(func() {
		s.err = markPermanent(err)
		close(s.failed)
	})
}

// watchNode stops the server if the node fails.
func (s *Server) watchNode() {
	select {
	case <-s.node.Done():
		if err := s.node.Err(); err != nil {
			s.fail(err)
		}
	case <-s.ctx.Done():
	}
}

func (s *Server) announceReady() {
	if err := s.node.WaitReady(s.ctx); err != nil {
		return
	}
	timeout := time.NewTimer(mountTimeout)
	defer timeout.Stop()
	for _, serving := range s.mounted {
		if s.node.IsLearner() {
			break // mounted components cannot read the store while this member is a learner
		}
		select {
		case <-serving:
		case <-timeout.C:
			timeout.Reset(0)
		case <-s.ctx.Done():
			return
		}
	}
	select {
	case <-s.clientsServed:
	case <-s.ctx.Done():
		return
	}
	s.router.Partial(false)
	s.log.Debug("mounted HTTP routes", "patterns", strings.Join(s.Routes(), ","))
	s.reportStrangers()
	s.log.Info("ready to serve client requests")
	close(s.ready)
}

// mountTimeout bounds how long the member waits for mounted components, such as DNS, before it
// reports that it is ready. Clients of the etcd API do not need those components, so they should
// not be kept waiting.
const mountTimeout = 10 * time.Second
