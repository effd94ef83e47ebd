// Package dnsport decides which of a host's Muster processes serves DNS on the default address.
//
// A member and an agent both want that address, and their answers can differ. So that the order of
// their starts does not matter, it belongs to the running process with the highest rank. The holder
// listens on a Unix socket, where it exchanges ranks with a process that finds the address in use,
// and gives way to a higher one. The others try again every second.
//
// A holder that does not listen there is another program, such as Consul, which must find the address
// free when it restarts. A process that has met one binds the address again only if the operator
// names it, or once a Muster process has held it.
package dnsport

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/statefile"
)

// Default is the default address of a DNS server.
const Default = "127.0.0.1:8600"

const (
	pollInterval = time.Second
	// handoverTime is how long the holder, and systemd on its behalf, may take to close the sockets.
	handoverTime = 3 * time.Second
	// restartTime is how long systemd may keep the sockets of a holder that is restarting.
	restartTime = time.Minute
)

// covering lists the other addresses that cannot be bound beside Default.
var covering = []string{"0.0.0.0:8600", "[::]:8600", ":8600"}

// errOutranked means that another Muster process has the address and keeps it.
var errOutranked = errors.New("another Muster process on this host serves DNS at this address")

// ErrForeign means that the address is left to another program, which may be stopped at present.
var ErrForeign = errors.New("another program, such as Consul, has used this address: once it is gone for good, " +
	"claim the address with --dns-listen " + Default)

// ErrNotForwarded means that the process would forward queries, but the holder of the address does not.
var ErrNotForwarded = errors.New("another Muster process on this host serves DNS at this address, and does not forward other names: give it --dns-forward too")

// ErrOtherAnswers means that the holder of the address lacks a setting that changes answers.
var ErrOtherAnswers = errors.New("another Muster process on this host serves DNS at this address, " +
	"and gives other answers: give it the same --dns-only-passing and --dns-alt-zone")

// A claim is what two processes tell each other.
type claim struct{ rank, settings byte }

// forwarding is the part of a rank that stands for Port.Forwards.
const forwarding = 4

// A Port is a process's claim to a DNS address. Only Err is safe for concurrent use.
type Port struct {
	Address string
	// Required makes it an error if the address is in use, unless the holder has a higher rank.
	Required bool
	// Forwards, Configured and Member raise the rank, in falling order of weight. Configured means
	// that the operator has changed the DNS settings, which Required implies.
	Forwards, Configured, Member bool
	// OnlyPassing and AltZone report those settings of the server. Each implies Configured.
	OnlyPassing, AltZone bool
	// Open starts the DNS server, and returns the function that stops it.
	Open func() (stop func() error, err error)
	// Release, if set, is called after the server has stopped to give way.
	Release func()
	// Marker is the path of a file that exists while the address is left to another program.
	Marker string
	Log    *slog.Logger

	foreign bool      // the address is left to another program
	met     time.Time // when a Muster process last held the address

	stop   func() error // nil unless the server runs
	rivals net.Listener // nil unless the server runs and other processes can ask for its address
	err    atomic.Pointer[error]
}

// rank puts first a server that other hosts can reach, and then one that the host may need for all
// its lookups. Each rank is one byte on the wire, and later releases must keep these values.
func (p *Port) rank() byte {
	return bits(p.Address != Default, p.Forwards, p.Configured || p.Required || p.OnlyPassing || p.AltZone, p.Member)
}

func (p *Port) claim() claim { return claim{p.rank(), bits(p.OnlyPassing, p.AltZone)} }

// bits returns the number with the given binary digits.
func bits(digits ...bool) (n byte) {
	for _, set := range digits {
		n *= 2
		if set {
			n++
		}
	}
	return n
}

func isShared(address string) bool { return address == Default || slices.Contains(covering, address) }

// IsHeld reports whether another Muster process has the address, and would share it by rank.
func IsHeld(ctx context.Context, address string) bool {
	if !isShared(address) {
		return false
	}
	_, answered := ask(ctx, claim{})
	return answered
}

// Err returns why the server does not run, or nil if it does.
func (p *Port) Err() error { return *p.err.Load() }

// Take starts the server if it can have the address. It returns an error only if the process should
// fail.
func (p *Port) Take(ctx context.Context) error {
	_, err := os.Stat(p.Marker)
	p.foreign = err == nil

	err = p.try(ctx)
	// The holder may be restarting, while systemd keeps its sockets.
	if isShared(p.Address) && (p.Required || p.Forwards || p.Configured || p.met.IsZero()) {
		err = whileInUse(ctx, err, func() error { return p.try(ctx) })
	}
	err = p.settle(ctx, err)

	switch _, isNetwork := errors.AsType[*net.OpError](err); {
	case err == nil:
	case errors.Is(err, errOutranked) && p.Address == Default:
		p.Log.Info("not serving DNS", "address", p.Address, "reason", err)
	case needsOperator(err):
		p.Log.Warn("not serving DNS", "address", p.Address, "reason", err)
	case isNetwork && !p.Required:
		p.Log.Warn("cannot start the DNS server; choose another --dns-listen, or set it to an empty string to disable DNS", "error", err)
	default:
		return err
	}
	return nil
}

func needsOperator(err error) bool {
	return errors.Is(err, ErrNotForwarded) || errors.Is(err, ErrOtherAnswers) || errors.Is(err, ErrForeign)
}

func inUse(err error) bool { return errors.Is(err, syscall.EADDRINUSE) }

// whileInUse repeats an attempt that has failed with err for as long as a handover may take.
func whileInUse(ctx context.Context, err error, attempt func() error) error {
	ctx, cancel := context.WithTimeout(ctx, handoverTime)
	defer cancel()
	for inUse(err) && retry.Sleep(ctx, 20*time.Millisecond) {
		err = attempt()
	}
	return err
}

// try starts the server, after asking the holder of the address to give way if necessary.
func (p *Port) try(ctx context.Context) error {
	if p.foreign && !p.Required {
		if !isMuster(ctx) {
			return ErrForeign
		}
		p.setForeign(false)
	}

	err := p.open()
	if !inUse(err) || !isShared(p.Address) {
		return err
	}
	holder, answered := ask(ctx, p.claim())
	if answered || isMuster(ctx) {
		p.met = time.Now()
	}
	switch {
	case !answered || holder.rank == p.rank():
		return err
	case holder.rank < p.rank():
		return whileInUse(ctx, err, p.open)
	case p.Forwards && holder.rank&forwarding == 0:
		return ErrNotForwarded
	case p.claim().settings&^holder.settings != 0:
		return ErrOtherAnswers
	}
	return errOutranked
}

// settle records the final result of try, and returns it as Err does.
func (p *Port) settle(ctx context.Context, err error) error {
	switch {
	case !isShared(p.Address) || ctx.Err() != nil:
	case err == nil && p.foreign:
		p.setForeign(false)
	case inUse(err) && !p.Required && time.Since(p.met) > restartTime:
		p.setForeign(true)
		err = ErrForeign
	}
	p.err.Store(&err)
	return err
}

func (p *Port) setForeign(foreign bool) {
	p.foreign = foreign
	marker := statefile.File{Path: p.Marker, Loss: "after a restart, DNS may get the wrong address", Log: p.Log}
	// The file logs its failures.
	if foreign {
		_ = marker.Save([]byte(`{"version":1}`))
	} else {
		_ = marker.Remove()
	}
}

func (p *Port) open() error {
	stop, err := p.Open()
	if err != nil {
		return err
	}
	p.stop = stop
	if isShared(p.Address) {
		p.rivals = listen()
	}
	return nil
}

// Keep gives the address to processes with a higher rank, and takes it when they stop. It returns
// the function that ends this and stops the server.
func (p *Port) Keep(ctx context.Context) (stop func() error) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for isShared(p.Address) && ctx.Err() == nil {
			switch {
			case p.stop == nil:
				if retry.Sleep(ctx, pollInterval) {
					p.tryAgain(ctx)
				}
			case p.rivals != nil && awaitHigher(ctx, p.rivals, p.claim()):
				p.giveWay()
			default:
				return
			}
		}
	}()
	return func() error {
		cancel()
		<-done
		return p.Close()
	}
}

func (p *Port) tryAgain(ctx context.Context) {
	before := p.Err()
	switch err := p.settle(ctx, p.try(ctx)); {
	case err == nil:
		p.Log.Info("took over the DNS address", "address", p.Address)
	case needsOperator(err) && !errors.Is(err, before):
		p.Log.Warn("not serving DNS", "address", p.Address, "reason", err)
	}
}

func (p *Port) giveWay() {
	p.err.Store(&errOutranked)
	p.met = time.Now()
	p.Log.Info("leaving DNS to another Muster process on this host", "address", p.Address)
	if err := p.Close(); err != nil {
		p.Log.Warn("cannot stop the DNS server", "error", err)
	}
	if p.Release != nil {
		p.Release()
	}
}

// Close stops the server, if it runs. After Keep, call the function that Keep returns instead.
func (p *Port) Close() (err error) {
	if p.rivals != nil {
		p.rivals.Close() // first, so that the next holder can listen
	}
	if p.stop != nil {
		err = p.stop()
	}
	p.stop, p.rivals = nil, nil
	return err
}
