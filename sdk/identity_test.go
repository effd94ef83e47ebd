package sdk

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/identity/binding"
)

// memberOf returns a member that reports the current value of *cluster as its cluster ID.
func memberOf(cluster *uint64) *fakeMember {
	header := func() *pb.ResponseHeader { return &pb.ResponseHeader{ClusterId: *cluster, Revision: int64(*cluster)} }
	return &fakeMember{
		get: func(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
			return &pb.RangeResponse{Header: header()}, nil
		},
		put: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
			return &pb.PutResponse{Header: header()}, nil
		},
		watch: func(s pb.Watch_WatchServer) error {
			_ = s.Send(&pb.WatchResponse{Header: header(), Created: true})
			<-s.Context().Done()
			return nil
		},
		status: func() (*pb.StatusResponse, error) { return &pb.StatusResponse{Header: header()}, nil },
	}
}

func TestRestoreEndsSessionsButNotClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := uint64(0xa1), uint64(0xa1)
		for _, members := range [][]*fakeMember{{memberOf(&a)}, {memberOf(&a), memberOf(&b)}} {
			// Let the handlers of the previous iteration finish reading the variables a and b.
			synctest.Wait()
			a, b = 0xa1, 0xa1
			c := openFake(t, Config{}, members...)
			if _, err := c.Get(t.Context(), "k"); err != nil {
				t.Fatal(err)
			}
			life := c.historyContext()
			watched := make(chan error, 1)
			go func() {
				for _, err := range c.Watch(t.Context(), "k", WithRev(7)) {
					watched <- err
				}
			}()
			synctest.Wait()
			for _, m := range members {
				m.stop()
			}
			synctest.Wait()
			a, b = 0xb2, 0xb2
			for _, m := range members {
				m.start()
			}
			if _, err := c.Put(t.Context(), "k", nil); err != nil {
				t.Errorf("put: %v", err)
			}
			if r, err := c.Get(t.Context(), "k"); err != nil || r.Header.ClusterID != 0xb2 {
				t.Errorf("get: %+v, %v", r.Header, err)
			}
			err := <-watched
			if compacted := (*CompactedError)(nil); !errors.Is(err, ErrOtherCluster) || !errors.As(err, &compacted) || !strings.Contains(err.Error(), "b2") {
				t.Errorf("watch from a revision of the lost cluster: got %v; want ErrOtherCluster and ErrCompacted", err)
			}
			if err := context.Cause(life); !errors.Is(err, ErrSessionLost) || !errors.Is(err, ErrOtherCluster) {
				t.Errorf("the derived context ended with %v; want ErrSessionLost because of ErrOtherCluster", err)
			}
		}
	})
}

// If the endpoints name two clusters, the client binds to the first that responds. The second
// cluster gets no writes, even while the first is briefly unavailable.
func TestMixedClusterEndpointsFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := uint64(0xa1), uint64(0xb2)
		first, second := memberOf(&a), memberOf(&b)
		wrong := false
		put := second.put
		second.put = func(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
			wrong = true
			return put(ctx, r)
		}
		c := openFake(t, Config{}, first, second)
		if _, err := c.Get(t.Context(), "k"); err != nil {
			t.Fatal(err)
		}
		first.stop()
		synctest.Wait()
		_, err := c.Put(t.Context(), "k", nil)
		if !errors.Is(err, ErrOtherCluster) || !strings.Contains(err.Error(), "a1") || !strings.Contains(err.Error(), "b2") || wrong {
			t.Errorf("put: got %v, written to the other cluster: %v; want ErrOtherCluster with both ids", err, wrong)
		}
		first.start()
		time.Sleep(demotionPeriod)
		if r, err := c.Put(t.Context(), "k", nil); err != nil || r.Header.ClusterID != 0xa1 || wrong {
			t.Errorf("with the first cluster back: %+v, %v, written to the other one: %v", r.Header, err, wrong)
		}
		first.stop()
		synctest.Wait()
		_, _ = c.Get(t.Context(), "k")
		time.Sleep(binding.SuccessorDelay)
		if r, err := c.Put(t.Context(), "k", nil); err != nil || r.Header.ClusterID != 0xb2 {
			t.Errorf("after the first cluster is permanently gone: %+v, %v", r.Header, err)
		}
	})
}

// In this test, one member is bootstrapped again by mistake and forms a new cluster. The client
// must stay with the other members, which still run the original cluster.
func TestClientStaysWithSurvivingCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := uint64(0xa1), uint64(0xa1)
		c, any := openFake(t, Config{}, memberOf(&a), memberOf(&b)), openFake(t, Config{AnyCluster: true}, memberOf(&a))
		for _, c := range []*Client{c, any} {
			if _, err := c.Get(t.Context(), "k"); err != nil {
				t.Fatal(err)
			}
		}
		a = 0xb2
		if _, err := any.Put(t.Context(), "k", nil); err != nil {
			t.Errorf("client with AnyCluster: %v", err)
		}
		if r, err := c.Get(t.Context(), "k"); err != nil || r.Header.ClusterID != 0xa1 {
			t.Errorf("got %+v, %v; want the answer of the other member", r.Header, err)
		}
	})
}

func TestASlowIdentityProbeServesALaterCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := uint64(0xa1)
		m := memberOf(&cluster)
		var probes atomic.Int32
		status := m.status
		m.status = func() (*pb.StatusResponse, error) {
			probes.Add(1)
			time.Sleep(2500 * time.Millisecond)
			return status()
		}
		c := openFake(t, Config{Timeout: time.Second}, m)
		if _, err := c.Get(t.Context(), "k"); err != nil {
			t.Fatal(err)
		}
		m.stop()
		synctest.Wait()
		m.start()
		var errs [3]error
		for i := range errs {
			_, errs[i] = c.Put(t.Context(), "k", nil)
		}
		if !errors.Is(errs[0], ErrUnavailable) || errs[2] != nil || probes.Load() != 1 {
			t.Errorf("three calls sent %d probes and returned %v; want one probe, and the last call to succeed", probes.Load(), errs)
		}
		time.Sleep(time.Minute) // lets the handlers of any other probes return
	})
}

func TestConcurrentCallsShareOneIdentityProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := uint64(0xa1)
		m := memberOf(&cluster)
		var probes atomic.Int32
		status := m.status
		m.status = func() (*pb.StatusResponse, error) {
			probes.Add(1)
			time.Sleep(time.Millisecond) // lets all calls reach the probe
			return status()
		}
		c := openFake(t, Config{}, m)
		if _, err := c.Get(t.Context(), "k"); err != nil {
			t.Fatal(err)
		}
		m.stop()
		synctest.Wait()
		m.start()
		probes.Store(0)
		var calls sync.WaitGroup
		for range 20 {
			calls.Go(func() {
				if _, err := c.Put(t.Context(), "k", nil); err != nil {
					t.Error(err)
				}
			})
		}
		calls.Wait()
		if probes.Load() != 1 {
			t.Errorf("20 calls on a new connection sent %d probes; want 1", probes.Load())
		}
	})
}
