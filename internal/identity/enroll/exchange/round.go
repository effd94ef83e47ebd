package exchange

import (
	"cmp"
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	// dialPatience is how long an address may take to complete a handshake before the next one is
	// tried too. answerPatience is the same for a verified member's answer. It is longer, so that
	// machines do not multiply the load on a busy cluster.
	dialPatience   = 250 * time.Millisecond
	answerPatience = 1500 * time.Millisecond
)

// A Result is a member's answer.
type Result struct {
	enroll.Response
	// LocalAddr is this machine's end of the connection, and Address is the member's, as dialed.
	LocalAddr net.Addr
	Address   string
	// Chain is the member's verified chain. It is also set if the error is a final refusal.
	Chain Chain
}

// An UnansweredError means that no member gave a usable answer.
type UnansweredError struct {
	// Sent reports whether a member may have received the request, and so may have carried it out.
	Sent bool
	// Strangers reports whether every address answered, and none as a member of the cluster.
	Strangers bool
	causes    []string
}

func (e *UnansweredError) Error() string {
	if len(e.causes) == 0 {
		return "no member's address is known"
	}
	return strings.Join(e.causes, "; ")
}

// A round sends one request to as many members as it takes to get an answer.
type round struct {
	addresses []string
	pins      []enroll.Digest
	key       crypto.Signer
	request   enroll.Request
	check     func(*enroll.Response) error // rejects unusable responses
	rank      func(*Result) int            // see Machine.Rank
	held      *x509.Certificate            // see Machine.Certificate
}

// An attempt is the outcome of a round's exchange with one address.
type attempt struct {
	Result
	sent bool
	err  error

	rank, doubt int // see round.assess
}

// run returns the first usable response or final refusal, and otherwise an [UnansweredError]. It
// tries the addresses in random order, to spread the machines over the members.
//
// After a misdated certificate, the other members get a short time to do better. If none does, this
// machine's own clock is probably wrong, and the certificate is used.
func (r *round) run(ctx context.Context) (Result, error) {
	cert, err := selfSigned(r.key)
	if err != nil {
		return Result{}, err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	n := len(r.addresses)
	order := rand.Perm(n)
	verified, done := make(chan struct{}, n), make(chan attempt, n)
	next := time.NewTimer(0)
	defer next.Stop()
	failed := &UnansweredError{Strangers: n > 0}
	var fallback *attempt
	var settle <-chan time.Time
	for len(failed.causes) < n {
		select {
		case <-next.C:
			if len(order) > 0 {
				address := r.addresses[order[0]]
				order = order[1:]
				wg.Go(func() { done <- r.try(ctx, address, cert, verified) })
				next.Reset(dialPatience)
			}
		case <-settle:
			return fallback.Result, fallback.err
		case <-verified:
			next.Reset(patience(ctx))
		case a := <-done:
			var refusal *enroll.Refusal
			if a.err == nil || errors.As(a.err, &refusal) && refusal.Final() {
				a.rank, a.doubt = r.assess(&a.Result)
				if a.rank == 0 && a.doubt == 0 {
					return a.Result, a.err
				}
				if a.rank == 0 && settle == nil {
					settle = time.After(2 * patience(ctx))
				}
				if fallback == nil || cmp.Or(a.rank-fallback.rank, a.doubt-fallback.doubt) < 0 {
					fallback = &a
				}
			}
			failed.Sent = failed.Sent || a.sent
			failed.Strangers = failed.Strangers && IsStranger(a.err)
			failed.causes = append(failed.causes, fmt.Sprintf("%s: %v", a.Address, a.err))
			for len(verified) > 0 {
				<-verified // a's own signal must not delay the next address
			}
			next.Reset(0)
		}
	}
	if fallback != nil {
		return fallback.Result, fallback.err
	}
	slices.Sort(failed.causes)
	return Result{}, failed
}

// assess returns the rank of an answer, and the doubt about its certificate's dates, which orders
// the answers of one rank. For both, 0 is best.
func (r *round) assess(a *Result) (rank, doubt int) {
	if r.rank != nil {
		rank = r.rank(a)
	}

	switch {
	case checkDates(a.Certificate, r.held) == nil:
		return rank, 0
	case checkDates(a.Certificate, nil) == nil:
		return rank, 1
	case a.Confirmed:
		return rank, 2
	}
	return rank, 3
}

// patience returns answerPatience, or less if another member would then have too little time.
func patience(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(answerPatience, time.Until(deadline)/3)
	}
	return answerPatience
}

// try performs the exchange with one address. It signals verified before it sends the request.
func (r *round) try(ctx context.Context, address string, cert *tls.Certificate, verified chan<- struct{}) attempt {
	a := attempt{Address: address}
	conn, err := dial(ctx, address, cert, func(c Chain) bool { return c.DescendsFrom(r.pins...) })
	if err != nil {
		a.err = err
		return a
	}
	defer func() { _ = conn.Close() }()
	verified <- struct{}{}
	a.sent, a.LocalAddr, a.Chain = true, conn.LocalAddr(), conn.ConnectionState().PeerCertificates
	if a.Response, a.err = roundTrip(ctx, conn, &r.request); a.err == nil && r.check != nil {
		a.err = r.check(&a.Response)
	}
	return a
}
