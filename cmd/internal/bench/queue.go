package bench

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// queueLoad holds the flags of `bench queue`.
type queueLoad struct {
	recipeLoad
	producers, consumers, batch int
	valueSize                   int
	etcdProgram                 string
}

func queueCommand() *cobra.Command {
	var q queueLoad
	cmd := &cobra.Command{
		Use:   "queue",
		Short: "Produce and consume queue items",
		Long: `Put items into a queue and consume them, with one session per consumer.

An operation is one item that was put, claimed and acked; its latency counts from before the put. With --etcd-recipes, the same load then
runs with etcd's client and queue recipe on the same servers; 'make bench-recipes' builds that program.`,
		Example: "  muster bench queue --consumers 50\n  muster bench queue --etcd-recipes bin/bench-etcd-recipes --total 2000",
		Args:    cobra.NoArgs,
		PreRunE: q.o.preRun,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if q.producers < 1 || q.consumers < 1 || q.batch < 1 || q.o.conns < 1 || q.valueSize < stampSize {
				return usagef("--producers, --consumers, --batch and --conns must be at least 1, and --val-size at least %d", stampSize)
			}
			return q.run(cmd)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&q.o.endpoints, "endpoints", []string{"127.0.0.1:2379"}, "server endpoints, assigned to connections round-robin")
	f.IntVar(&q.o.conns, "conns", 10, "number of connections, shared by producers and consumers")
	q.o.addRunFlags(f, 20000, "items")
	f.IntVar(&q.producers, "producers", 10, "number of producers, each with one put in flight")
	f.IntVar(&q.consumers, "consumers", 50, "number of consumers")
	f.IntVar(&q.batch, "batch", 1, "maximum number of items that a consumer claims at once")
	f.IntVar(&q.valueSize, "val-size", 256, "item size in bytes")
	f.StringVar(&q.etcdProgram, "etcd-recipes", "", "path of a program that runs the same load with etcd's queue recipe")
	return cmd
}

func (q *queueLoad) run(cmd *cobra.Command) error {
	ctx, stop := Interruptible(cmd)
	defer stop()
	ours, err := q.measureQueue(ctx)
	if err != nil {
		return err
	}
	if q.etcdProgram == "" {
		return q.o.print(ctx, cmd, ours)
	}
	theirs, err := q.measureProgram(ctx, "etcd's recipe", q.etcdProgram, "-endpoints", strings.Join(q.o.addrs, ","), "-conns", strconv.Itoa(q.o.conns),
		"-producers", strconv.Itoa(q.producers), "-consumers", strconv.Itoa(q.consumers), "-total", strconv.Itoa(q.o.total),
		"-duration", q.o.duration.String(), "-val-size", strconv.Itoa(q.valueSize))
	if err != nil {
		return err
	}
	return q.compare(ctx, cmd, ours, theirs)
}

func (q *queueLoad) measureQueue(ctx context.Context) (*Result, error) {
	closeAll, err := q.open(ctx)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	name := fmt.Sprintf("bench/queue-%x", time.Now().UnixNano())
	defer func() {
		cleaning, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		_, _ = q.client(0).Delete(cleaning, name+"/", sdk.WithPrefix()) // best-effort cleanup
	}()
	var consumers []*queue.Consumer
	var sessions []*sdk.Session
	defer func() {
		for i, s := range sessions {
			if i < len(consumers) {
				consumers[i].Close()
			}
			_ = s.Close(context.WithoutCancel(ctx)) // on failure, the lease expires
		}
	}()
	join := func(ctx context.Context) error {
		for i := range q.consumers {
			s, err := sdk.NewSession(ctx, q.client(i))
			if err != nil {
				return err
			}
			sessions = append(sessions, s)
			c, err := queue.New(q.client(i), name).Join(ctx, s)
			if err != nil {
				return err
			}
			consumers = append(consumers, c)
		}
		return nil
	}
	return q.measure(ctx, "queue", join, func(ctx context.Context) {
		var wg sync.WaitGroup
		defer wg.Wait()
		for _, c := range consumers {
			wg.Go(func() { q.consume(ctx, c) })
		}
		var put atomic.Int64
		value := RandomValue(q.valueSize, q.o.seed)
		for i := range q.producers {
			to := queue.New(q.client(i), name)
			wg.Go(func() {
				for ctx.Err() == nil && (q.o.total <= 0 || put.Add(1) <= int64(q.o.total)) {
					if _, err := to.Put(ctx, queue.Message{Value: q.stamped(value)}); err != nil {
						q.fail(ctx, err)
						return
					}
				}
			})
		}
	})
}

func (q *queueLoad) consume(ctx context.Context, c *queue.Consumer) {
	for {
		some, err := c.ClaimUpTo(ctx, q.batch)
		if err != nil {
			q.fail(ctx, err)
			return
		}
		for _, item := range some {
			if err := item.Ack(ctx); err != nil {
				q.fail(ctx, err)
				return
			}
			q.recordStamp(item.Value)
		}
	}
}
