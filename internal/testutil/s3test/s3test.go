// Package s3test runs a real S3 server, MinIO, for tests.
//
// The server listens on the loopback interface, has static keys, and makes no outgoing connections.
// .ci/install installs it into bin/minio; a minio program in PATH also works.
package s3test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
)

// The server's keys.
const (
	AccessKey = "muster-test"
	SecretKey = "muster-test-secret"
)

// A Server is a running S3 server. Stop, Restart, Freeze and Thaw must not be called concurrently.
type Server struct {
	URL string // http://127.0.0.1:PORT
	// Client has full access to the server.
	Client *minio.Core

	tb        testing.TB
	path, dir string
	process   *program.Process
	buckets   atomic.Int64
}

// Start starts a server, which is stopped when the test ends. That takes about a second, so tests
// should share a server and use a bucket each. Start skips the test if MinIO is not installed.
func Start(tb testing.TB) *Server {
	tb.Helper()
	path := prereq.Installed(tb, "minio/bin/minio")
	addr := cluster.FreeAddr(tb)
	client, err := minio.NewCore(addr, &minio.Options{Creds: credentials.NewStaticV4(AccessKey, SecretKey, ""), Region: "us-east-1", MaxRetries: 1})
	if err != nil {
		tb.Fatal(err)
	}
	s := &Server{URL: "http://" + addr, Client: client, tb: tb, path: path, dir: tb.TempDir()}
	tb.Cleanup(s.Stop)
	s.Restart()
	return s
}

// Env returns the variables that give a program the server's keys. They also name the server, so
// that a command without [Server.Args] cannot fall back to Amazon's.
func (s *Server) Env() []string {
	return []string{"AWS_ACCESS_KEY_ID=" + AccessKey, "AWS_SECRET_ACCESS_KEY=" + SecretKey, "AWS_ENDPOINT_URL=" + s.URL}
}

// Args returns the flags that select the server.
func (s *Server) Args() []string { return []string{"--s3-endpoint", s.URL} }

// Options returns the options with which [blob.Open] uses the server.
func (s *Server) Options() blob.Options {
	return blob.Options{Endpoint: s.URL, Getenv: func(name string) string {
		for _, variable := range s.Env() {
			if value, ok := strings.CutPrefix(variable, name+"="); ok {
				return value
			}
		}
		return ""
	}}
}

// Bucket creates a bucket and returns its location, s3://NAME.
func (s *Server) Bucket(tb testing.TB) string {
	tb.Helper()
	name := fmt.Sprintf("bucket-%d", s.buckets.Add(1))
	if err := s.Client.MakeBucket(tb.Context(), name, minio.MakeBucketOptions{}); err != nil {
		tb.Fatalf("creating a bucket: %v", err)
	}
	return "s3://" + name
}

// Stop kills the server. It keeps the data and the address for Restart.
func (s *Server) Stop() {
	if s.process != nil {
		s.process.Kill()
	}
}

// Restart kills the server if it is running or frozen, starts it, and waits until it serves requests.
func (s *Server) Restart() {
	s.tb.Helper()
	s.Stop()
	env := []string{
		"HOME=" + s.dir, "MINIO_ROOT_USER=" + AccessKey, "MINIO_ROOT_PASSWORD=" + SecretKey,
		"MINIO_UPDATE=off", "MINIO_CALLHOME_ENABLE=off", "MINIO_BROWSER=off",
		"MINIO_CI_CD=on", // allocates fewer buffers
	}
	var err error
	s.process, err = program.Start(program.NewLimitedOutput(64<<10), s.dir, env, s.path,
		"server", "--quiet", "--address", strings.TrimPrefix(s.URL, "http://"), filepath.Join(s.dir, "data"))
	if err != nil {
		s.tb.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	err = cluster.Poll(ctx, 2*time.Minute, 20*time.Millisecond, func() error {
		if s.process.Ended() {
			cancel()
		}
		_, err := s.Client.ListBuckets(ctx)
		return err
	})
	if err != nil {
		s.tb.Fatalf("MinIO did not start: %v\n%s", err, program.Tail(s.process.Log()))
	}
}
