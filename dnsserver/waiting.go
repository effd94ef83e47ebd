package dnsserver

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/dnsserver/mmsg"
	"github.com/musterhq/muster/internal/base/chanutil"
)

const (
	// topicTimeout is how long a query waits for the topics that the source does not follow yet.
	topicTimeout = time.Second
	// maxWaitingUDP and maxWaitingTCP limit the queries that wait in goroutines of their own.
	maxWaitingUDP, maxWaitingTCP = 1024, 128
	// maxRounds limits how often one query waits. Each CNAME of a chain may need a topic, and so
	// may the list of services.
	maxRounds = 2*answer.MaxChain + 2
	// The server subscribes to at most guessBurst names that may not exist at once, and then to one
	// in each guessInterval.
	guessBurst    = 256
	guessInterval = 20 * time.Millisecond
	// waitingCacheBytes is the cache size of the responder that answers UDP queries after a wait.
	waitingCacheBytes = 256 << 10
)

// A topicSource is a Source whose snapshots may be partial. *catalog.Catalog implements it.
type topicSource interface {
	Require(ctx context.Context, topics ...catalog.Topic) (*catalog.Snapshot, error)
}

// A waitingQuery is a query that needs topics that the source does not follow yet.
type waitingQuery struct {
	q        query
	trusted  bool
	missing  *answer.Missing
	deadline time.Time
}

// prepareWait stores the current query in r.waiting.
func (r *responder) prepareWait(m *answer.Missing) {
	r.waiting = &waitingQuery{q: r.q.clone(), trusted: r.trusted, missing: m, deadline: r.now.Add(topicTimeout)}
}

// clone returns a copy of q that does not refer to the receive buffer, which is reused.
func (q *query) clone() query {
	c := *q
	c.msg = slices.Clone(q.msg)
	c.name = c.msg[answer.HeaderSize : answer.HeaderSize+len(q.name)]
	return c
}

// replyNotFollowed writes SERVFAIL for a query whose topics cannot be fetched.
func (r *responder) replyNotFollowed(out []byte) int {
	r.counters.unfollowed.Add(1)
	if r.snap != nil && r.snap.Filtered() {
		return r.replyEmpty(out, dns.RcodeServerFailure, dns.ExtendedErrorCodeNotReady, "this host does not follow the name, or may not read it")
	}
	return r.replyEmpty(out, dns.RcodeServerFailure, dns.ExtendedErrorCodeNotReady, "this host does not follow the name yet")
}

// A subscriber fetches topics for waiting queries, and limits the work that they cause the cluster.
type subscriber struct {
	source Source
	ctx    context.Context // ends when the server closes
	stop   context.CancelFunc
	// udp and tcp hold one element for each query that waits in a goroutine of its own.
	udp, tcp chan struct{}

	mu sync.Mutex // guards the fields below
	// guessed counts the queries that wait for each guessed topic.
	guessed map[catalog.Topic]int
	// refilled is the time at which the whole of guessBurst is available again.
	refilled time.Time
}

func newSubscriber(ctx context.Context, source Source) *subscriber {
	s := &subscriber{source: source, udp: make(chan struct{}, maxWaitingUDP), tcp: make(chan struct{}, maxWaitingTCP), guessed: map[catalog.Topic]int{}}
	s.ctx, s.stop = context.WithCancel(context.WithoutCancel(ctx))
	return s
}

// fetch waits for the missing topics and reports whether it got them. Past the limit on guesses, it
// fetches the list of services instead. A flood of random names then causes no further
// subscriptions, and the names of real services still resolve.
func (s *subscriber) fetch(ctx context.Context, m *answer.Missing) bool {
	source, ok := s.source.(topicSource)
	if !ok {
		return false
	}
	topics := m.Topics
	if m.Guessed {
		if s.beginGuess(m.Topics[0], time.Now()) {
			defer s.endGuess(m.Topics[0])
		} else if topics = m.Index; topics == nil {
			return false
		}
	}
	_, err := source.Require(ctx, topics...)
	return err == nil
}

// beginGuess reports whether a query may subscribe to t. Queries that wait for the same topic count
// once. If it returns true, the caller must call endGuess.
func (s *subscriber) beginGuess(t catalog.Topic, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.guessed[t] == 0 {
		debt := max(s.refilled.Sub(now), 0) + guessInterval
		if debt > guessBurst*guessInterval {
			return false
		}
		s.refilled = now.Add(debt)
	}
	s.guessed[t]++
	return true
}

func (s *subscriber) endGuess(t catalog.Topic) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.guessed[t]--; s.guessed[t] == 0 {
		delete(s.guessed, t)
	}
}

// await fetches the topics of w and returns the reply, or the query if it must then be forwarded.
func (s *subscriber) await(w *waitingQuery, r *lockedResponder) ([]byte, *forwardedQuery) {
	ctx, cancel := context.WithDeadline(s.ctx, w.deadline)
	defer cancel()
	for round := 1; ; round++ {
		last := !s.fetch(ctx, w.missing) || round == maxRounds
		if reply, forwarded := r.resume(w, last); reply != nil || forwarded != nil {
			return reply, forwarded
		}
	}
}

// resume answers a query that has waited. If it needs further topics, resume updates w and returns
// nothing, unless last is set.
func (l *lockedResponder) resume(w *waitingQuery, last bool) ([]byte, *forwardedQuery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sync()
	l.q, l.trusted, l.forwarded, l.waiting = w.q, w.trusted, nil, nil
	n := l.lookUp(l.out)
	switch {
	case l.forwarded != nil:
		return nil, l.forwarded
	case l.waiting != nil && last:
		n = l.replyNotFollowed(l.out)
	case l.waiting != nil:
		w.missing = l.waiting.missing
		return nil, nil
	}
	return slices.Clone(l.out[:n]), nil
}

// awaitUDP answers the waiting query of r in the background and returns 0. If too many queries are
// waiting, it writes an error reply to out and returns its length.
func (s *Server) awaitUDP(c *mmsg.Conn, to mmsg.Sender, r *responder, out []byte) int {
	if !chanutil.TryAcquire(s.subscriber.udp) {
		return r.replyNotFollowed(out)
	}
	w := r.waiting
	s.waiters.Go(func() {
		defer func() { <-s.subscriber.udp }()
		reply, e := s.subscriber.await(w, s.late)
		if e != nil {
			if s.forwardInBackground(c, to, e) {
				return
			}
			reply = s.late.refuse(e)
		}
		c.Send(reply, to)
	})
	return 0
}

// refuse returns the reply to a query that exceeds the limit on forwarded queries.
func (l *lockedResponder) refuse(e *forwardedQuery) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.q, l.trusted = e.q, true
	return slices.Clone(l.out[:l.replyBusy(l.out)])
}

// awaitTCP returns the reply to a waiting query, with its length prefix.
func (s *Server) awaitTCP(w *waitingQuery, r *lockedResponder) []byte {
	reply, e := s.subscriber.await(w, r)
	if e != nil {
		reply = e.reply(s.forward.Ask(e.question))
	}
	return appendMessage(nil, reply)
}
