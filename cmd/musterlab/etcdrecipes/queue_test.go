package etcdrecipes

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"

	"github.com/musterhq/muster/sdk/mustertest"
)

// load holds the parameters that `muster bench queue` passes to this program.
type load struct {
	endpoints                   string
	conns, producers, consumers int
	total                       int64 // 0 means no limit other than the duration
	duration                    time.Duration
	size                        int
}

// TestMain runs the benchmark instead of the tests if endpoints are given.
func TestMain(m *testing.M) {
	var l load
	flag.StringVar(&l.endpoints, "endpoints", "", "server endpoints")
	flag.IntVar(&l.conns, "conns", 10, "connections")
	flag.IntVar(&l.producers, "producers", 10, "producers")
	flag.IntVar(&l.consumers, "consumers", 50, "consumers")
	flag.Int64Var(&l.total, "total", 2000, "number of items; 0 means run for -duration")
	flag.DurationVar(&l.duration, "duration", 0, "how long to run; 0 means until -total is reached")
	flag.IntVar(&l.size, "val-size", 256, "item size in bytes")
	var locks lockLoad
	flag.StringVar(&locks.call, "lock", "", "take a lock with this call, do or mutex, instead of running the queue")
	flag.StringVar(&locks.library, "library", "etcd", "whose lock to take: etcd or muster")
	flag.IntVar(&locks.contenders, "contenders", 1, "number of contenders for the lock")
	flag.StringVar(&locks.profile, "cpuprofile", "", "file for a CPU profile of the contenders")
	serial := flag.String("serial", "", "run this operation one at a time: put, read, keep-alive or lock")
	var failover failoverLoad
	flag.StringVar(&failover.prefix, "failover", "", "run the clients of compare-failover under this key prefix")
	flag.DurationVar(&failover.period, "period", 0, "time between the calls of each failover client")
	flag.DurationVar(&failover.timeout, "timeout", 0, "timeout of each call of a failover client")
	flag.Parse()
	if l.endpoints == "" {
		os.Exit(m.Run())
	}
	var r result
	var err error
	if failover.prefix != "" {
		failover.endpoints = strings.Split(l.endpoints, ",")
		err = failover.run(context.Background(), os.Stdin, os.Stdout)
	} else if *serial != "" {
		one := serialLoad{*serial, locks.library, strings.Split(l.endpoints, ","), l.duration, l.size}
		err = one.run(context.Background(), os.Stdin, os.Stdout)
	} else if locks.call != "" {
		locks.endpoints = strings.Split(l.endpoints, ",")
		err = locks.run(context.Background(), os.Stdin, os.Stdout)
	} else if r, err = l.run(); err == nil {
		err = json.NewEncoder(os.Stdout).Encode(r)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func TestEtcdsQueueDoesTheSameLoad(t *testing.T) {
	l := load{endpoints: mustertest.Start(t, 1).Endpoints()[0], conns: 2, producers: 2, consumers: 3, total: 20, size: 8}
	if r, err := l.run(); err != nil || r.Operations != 20 {
		t.Errorf("got %+v, %v", r, err)
	}
}

// result holds the subset of muster bench's result fields that this program can measure.
type result struct {
	Operations int                `json:"operations"`
	Seconds    float64            `json:"seconds"`
	PerSecond  float64            `json:"operations_per_second"`
	Latency    map[string]float64 `json:"latency_ms"`
}

func (l load) run() (result, error) {
	var clients []*clientv3.Client
	for range l.conns {
		c, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(l.endpoints, ","), DialTimeout: 5 * time.Second})
		if err != nil {
			return result{}, err
		}
		// The clients are never closed, because the recipe's consumers cannot be cancelled.
		clients = append(clients, c)
	}
	name := fmt.Sprintf("bench/etcd-queue-%x", time.Now().UnixNano())
	began := time.Now()
	taken, failed := make(chan time.Duration, 1024), make(chan error, l.producers+l.consumers)
	for i := range l.consumers {
		q := recipe.NewQueue(clients[i%len(clients)], name)
		go func() {
			for {
				value, err := q.Dequeue()
				if err != nil {
					failed <- err
					return
				}
				taken <- time.Since(began) - time.Duration(binary.BigEndian.Uint64([]byte(value)))
			}
		}()
	}
	var put atomic.Int64
	for i := range l.producers {
		q := recipe.NewQueue(clients[i%len(clients)], name)
		go func() {
			value := make([]byte, l.size)
			for l.total <= 0 || put.Add(1) <= l.total {
				binary.BigEndian.PutUint64(value, uint64(time.Since(began)))
				if err := q.Enqueue(string(value)); err != nil {
					failed <- err
					return
				}
			}
		}()
	}
	var end <-chan time.Time
	if l.duration > 0 {
		end = time.After(l.duration)
	}
	var latencies []time.Duration
	for {
		select {
		case d := <-taken:
			if latencies = append(latencies, d); int64(len(latencies)) != l.total {
				continue
			}
		case err := <-failed:
			return result{}, err
		case <-end:
		}
		return newResult(latencies, time.Since(began)), nil
	}
}

func newResult(latencies []time.Duration, elapsed time.Duration) result {
	r := result{Operations: len(latencies), Seconds: elapsed.Seconds(), PerSecond: float64(len(latencies)) / elapsed.Seconds(), Latency: map[string]float64{}}
	slices.Sort(latencies)
	for name, q := range map[string]float64{"p50": 0.5, "p90": 0.9, "p99": 0.99, "p99.9": 0.999, "max": 1} {
		if len(latencies) > 0 {
			r.Latency[name] = latencies[int(q*float64(len(latencies)-1))].Seconds() * 1000
		}
	}
	return r
}
