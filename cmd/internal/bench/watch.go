package bench

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/load/h2load"
	"github.com/musterhq/muster/internal/load/histogram"
)

const watchMethod = "/etcdserverpb.Watch/Watch"

// watches holds the flags of `bench watch`.
type watches struct {
	puts
	watchers, keys int
	window         int
}

func watchCommand() *cobra.Command {
	var o options
	var w watches
	cmd := &cobra.Command{
		Use:   "watch",
		Short: "Put keys that have many watchers and measure event delivery",
		Long: `Put keys that have many watchers and measure event delivery.

An operation is one event delivered to one watcher; its latency counts from before the put.
Watchers of a connection share a stream. A put waits while --window earlier puts have not yet
been delivered to all their watchers.`,
		Args:    cobra.NoArgs,
		PreRunE: o.preRun,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := w.resolve(&o); err != nil {
				return err
			}
			return w.run(cmd, &o)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.endpoints, "endpoints", []string{"127.0.0.1:2379"}, "server endpoints, assigned to connections round-robin")
	o.credentials.addFlags(f)
	// The default matches etcd's benchmark: ten streams of a hundred watchers.
	f.IntVar(&o.conns, "conns", 10, "number of connections, shared by the watchers")
	o.addRunFlags(f, 1000, "puts")
	f.IntVar(&w.watchers, "watchers", 1000, "total number of watchers")
	f.IntVar(&w.keys, "watch-keys", 1, "number of watched keys; each watcher watches one, and each put writes one")
	f.IntVar(&w.window, "window", 16, "maximum number of undelivered puts")
	f.Float64Var(&o.rate, "rate", 0, "maximum puts per second (0: limited only by --window)")
	f.IntVar(&w.size, "key-size", 8, "key size in bytes")
	f.IntVar(&w.valueSize, "val-size", 256, "value size in bytes")
	return cmd
}

func (w *watches) resolve(o *options) error {
	if w.keys < 1 || w.watchers < w.keys || w.watchers%w.keys != 0 {
		return usagef("--watchers %d, --watch-keys %d: the number of watchers must be a multiple of the number of keys", w.watchers, w.keys)
	}
	if o.conns < 1 || w.window < 1 {
		return usagef("--conns %d, --window %d: use 1 or more", o.conns, w.window)
	}
	if w.valueSize < stampSize {
		return usagef("--val-size %d: use %d or more, because each value holds a timestamp", w.valueSize, stampSize)
	}
	o.conns = min(o.conns, w.watchers)
	w.keyspace.keys = w.keys
	return w.puts.validate()
}

// stampSize is the size of the timestamp at the start of a value.
const stampSize = 8

// fanout is the state that the watchers' connections share with the writer.
type fanout struct {
	base      time.Time
	created   atomic.Int64
	delivered atomic.Int64
	wanted    atomic.Int64  // wake the writer when a counter reaches this value
	woken     chan struct{} // has capacity 1
	bytes     []uint64      // one element per connection
	latency   []*histogram.Histogram
}

func (f *fanout) wake() {
	select {
	case f.woken <- struct{}{}:
	default:
	}
}

// wait blocks until counter reaches n. It fails if the counter makes no progress for ten seconds.
func (f *fanout) wait(ctx context.Context, counter *atomic.Int64, n int64, broken <-chan error) error {
	const silence = 10 * time.Second
	f.wanted.Store(n)
	t := time.NewTimer(silence)
	defer t.Stop()
	for {
		before := counter.Load()
		if before >= n {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case err := <-broken:
			return cmp.Or(err, ctx.Err())
		case <-f.woken:
		case <-t.C:
			if counter.Load() == before {
				return fmt.Errorf("no response for %v after receiving %d of %d expected responses", silence, before, n)
			}
			t.Reset(silence)
		}
	}
}

// run opens the watchers, puts the keys, and waits until all events are delivered.
func (w *watches) run(cmd *cobra.Command, o *options) error {
	ctx, stop := Interruptible(cmd)
	defer stop()
	f := &fanout{base: time.Now(), woken: make(chan struct{}, 1), bytes: make([]uint64, o.conns)}
	for range o.conns {
		f.latency = append(f.latency, &histogram.Histogram{})
	}
	watching, unwatch := context.WithCancel(ctx)
	defer unwatch()
	var report h2load.Report
	var loadErr error
	end, broken := make(chan struct{}), make(chan error, 1)
	go func() {
		defer close(end)
		report, loadErr = h2load.Run(watching, w.watching(o, f))
		broken <- loadErr
	}()
	m, err := o.meter()
	if err != nil {
		unwatch()
		<-end
		return err
	}
	p := NewProgress(cmd.ErrOrStderr(), "watch", o.total, o.duration)
	var elapsed time.Duration
	if err = f.wait(ctx, &f.created, int64(w.watchers), broken); err != nil {
		err = fmt.Errorf("open watchers: %w", err)
	} else {
		m.Begin()
		began := time.Now()
		err = w.put(ctx, o, f, broken, p)
		elapsed = time.Since(began)
		m.End()
	}
	p.Clear()
	unwatch()
	<-end
	err = errors.Join(err, loadErr)
	if ctx.Err() != nil {
		err = nil // interrupted by the user
	}
	if f.delivered.Load() == 0 && err != nil {
		return err
	}
	r := &h2load.Report{Done: uint64(f.delivered.Load()), Errors: report.Errors, Bytes: report.Bytes, Elapsed: elapsed}
	for _, h := range f.latency {
		r.Latency.Merge(h)
	}
	return errors.Join(err, o.print(ctx, cmd, m.Result("watch", r)))
}

// put writes keys one at a time, and waits until all their events are delivered. At most w.window
// puts are undelivered at any time.
func (w *watches) put(ctx context.Context, o *options, f *fanout, broken <-chan error, p *Progress) error {
	c, err := h2load.Dial(ctx, o.addrs[0], o.access)
	if err != nil {
		return err
	}
	defer c.Close()
	message, keyAt := PutRequest(w.size, RandomValue(w.valueSize, o.seed))
	each := int64(w.watchers / w.keys)
	start := time.Now()
	n := 0
	for ; (o.total <= 0 || n < o.total) && (o.duration <= 0 || time.Since(start) < o.duration); n++ {
		if n >= w.window {
			if err := f.wait(ctx, &f.delivered, int64(n-w.window+1)*each, broken); err != nil {
				return err
			}
		}
		if o.rate > 0 && !retry.Sleep(ctx, time.Duration(float64(n)/o.rate*float64(time.Second))-time.Since(start)) {
			return ctx.Err()
		}
		SetKey(message[keyAt:keyAt+w.size], n%w.keys)
		binary.BigEndian.PutUint64(message[len(message)-w.valueSize:], uint64(time.Since(f.base)))
		if _, err := c.Call(ctx, PutMethod, message); err != nil {
			return err
		}
		if n%64 == 0 {
			p.Show(int64(n))
		}
	}
	return f.wait(ctx, &f.delivered, int64(n)*each, broken)
}

// watching returns the watchers' load configuration, with one stream per connection.
func (w *watches) watching(o *options, f *fanout) h2load.Config {
	count := func(conn int) int {
		n := w.watchers / o.conns
		if conn < w.watchers%o.conns {
			n++
		}
		return n
	}
	return h2load.Config{
		Addrs: o.addrs, Access: o.access, Conns: o.conns, Clients: o.conns, Method: watchMethod, Push: true, Opening: count,
		Next: func(conn int) func(int, []byte) []byte {
			watcher := conn*(w.watchers/o.conns) + min(conn, w.watchers%o.conns)
			key := make([]byte, w.size)
			return func(_ int, dst []byte) []byte {
				SetKey(key, watcher%w.keys)
				watcher++
				b, err := proto.MarshalOptions{}.MarshalAppend(dst, &pb.WatchRequest{
					RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}},
				})
				if err != nil {
					panic(err) // this message always encodes
				}
				return b
			}
		},
		Receive: func(conn int) func(int, []byte, time.Duration) error {
			latency := f.latency[conn]
			var at, now time.Duration
			return func(_ int, msg []byte, batch time.Duration) error {
				if batch != at { // read the clock once per batch
					at, now = batch, time.Since(f.base)
				}
				return f.receive(msg, latency, now)
			}
		},
	}
}

// receive processes an encoded WatchResponse.
func (f *fanout) receive(msg []byte, latency *histogram.Histogram, now time.Duration) error {
	const fieldCreated, fieldCanceled, fieldEvents = 3, 4, 11
	var events int64
	for len(msg) > 0 {
		num, typ, n := protowire.ConsumeTag(msg)
		if n < 0 {
			return protowire.ParseError(n)
		}
		msg = msg[n:]
		if n = protowire.ConsumeFieldValue(num, typ, msg); n < 0 {
			return protowire.ParseError(n)
		}
		switch value := msg[:n]; {
		case num == fieldCreated && value[0] != 0:
			if f.created.Add(1) >= f.wanted.Load() {
				f.wake()
			}
		case num == fieldCanceled && value[0] != 0:
			return errors.New("the server canceled a watch")
		case num == fieldEvents && typ == protowire.BytesType:
			events++
			event, _ := protowire.ConsumeBytes(value)
			if sent, ok := stamp(event); ok {
				latency.Add(now - sent)
			}
		}
		msg = msg[n:]
	}
	if events > 0 && f.delivered.Add(events) >= f.wanted.Load() {
		f.wake()
	}
	return nil
}

// stamp returns the timestamp in an event's value. It is the time at which the put was sent.
func stamp(event []byte) (time.Duration, bool) {
	const fieldKV, fieldValue = 2, 5
	value := bytesField(bytesField(event, fieldKV), fieldValue)
	if len(value) < stampSize {
		return 0, false
	}
	return time.Duration(binary.BigEndian.Uint64(value)), true
}

// bytesField returns the first length-delimited field of msg with the given number, or nil.
func bytesField(msg []byte, want protowire.Number) []byte {
	for len(msg) > 0 {
		num, typ, n := protowire.ConsumeTag(msg)
		if n < 0 {
			return nil
		}
		msg = msg[n:]
		if num == want && typ == protowire.BytesType {
			b, _ := protowire.ConsumeBytes(msg)
			return b
		}
		if n = protowire.ConsumeFieldValue(num, typ, msg); n < 0 {
			return nil
		}
		msg = msg[n:]
	}
	return nil
}
