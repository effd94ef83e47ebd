// Package embed replaces the parts of etcd's embed package that the Kubernetes tests use. It runs
// the binary named by $MUSTER in a separate process.
package embed

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

// Config holds the etcd settings that the tests use.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ClientTLSInfo                         transport.TLSInfo
	UnsafeNoFsync                         bool
	MaxRequestBytes                       uint
	QuotaBackendBytes                     int64
	WatchProgressNotifyInterval           time.Duration
	ZapLoggerBuilder                      func(*Config) error

	log *zap.Logger
}

// NewConfig returns a Config with etcd's defaults.
func NewConfig() *Config {
	return &Config{Name: "default", MaxRequestBytes: 1.5 * 1024 * 1024, WatchProgressNotifyInterval: 10 * time.Minute}
}

// InitialClusterFromName returns the initial cluster string for this member alone.
func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + join(c.AdvertisePeerUrls)
}

// NewZapLoggerBuilder returns an option that sends the member's errors to log.
func NewZapLoggerBuilder(log *zap.Logger) func(*Config) error {
	return func(c *Config) error {
		c.log = log
		return nil
	}
}

// Etcd is a running member.
type Etcd struct {
	Server *Server

	cmd   *exec.Cmd
	close sync.Once
	ended chan struct{} // closed after the process has exited and its output has been read
	err   chan error
}

// Server replaces etcd's in-process server.
type Server struct {
	ready  chan struct{}
	member *Etcd
	urls   []string
}

// StartEtcd starts a member.
func StartEtcd(c *Config) (*Etcd, error) {
	if err := c.ZapLoggerBuilder(c); err != nil {
		return nil, err
	}
	program := os.Getenv("MUSTER")
	if program == "" {
		return nil, errors.New("MUSTER must name the program")
	}
	args := []string{
		"server", "--dns-listen=", "--name", c.Name, "--data-dir", c.Dir, "--initial-cluster", c.InitialCluster,
		"--listen-client-urls", join(c.ListenClientUrls), "--advertise-client-urls", join(c.AdvertiseClientUrls),
		"--listen-peer-urls", join(c.ListenPeerUrls), "--initial-advertise-peer-urls", join(c.AdvertisePeerUrls),
		"--max-request-bytes", fmt.Sprint(c.MaxRequestBytes), fmt.Sprintf("--unsafe-no-fsync=%t", c.UnsafeNoFsync),
		"--quota-backend-bytes", fmt.Sprint(c.QuotaBackendBytes), "--watch-progress-notify-interval", c.WatchProgressNotifyInterval.String(),
	}
	for flag, file := range map[string]string{
		"--cert-file": c.ClientTLSInfo.CertFile, "--key-file": c.ClientTLSInfo.KeyFile, "--trusted-ca-file": c.ClientTLSInfo.TrustedCAFile,
	} {
		if file != "" {
			args = append(args, flag, file)
		}
	}
	e := &Etcd{cmd: exec.Command(program, args...), ended: make(chan struct{}), err: make(chan error, 1)}
	e.Server = &Server{ready: make(chan struct{}), member: e}
	for _, u := range c.AdvertiseClientUrls {
		e.Server.urls = append(e.Server.urls, u.String())
	}
	e.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := e.cmd.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := e.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		defer close(e.ended)
		lines := bufio.NewScanner(out)
		for lines.Scan() {
			e.hear(c.log, lines.Text())
		}
		if err := e.cmd.Wait(); err != nil && e.cmd.ProcessState.ExitCode() > 0 {
			e.err <- fmt.Errorf("muster: %w", err)
		}
		close(e.err)
	}()
	return e, nil
}

func (e *Etcd) hear(log *zap.Logger, line string) {
	var said struct{ Level, Msg string }
	if err := json.Unmarshal([]byte(line), &said); err != nil || said.Level == "error" || said.Level == "fatal" {
		log.Error(line)
	}
	if said.Msg == "ready to serve client requests" {
		close(e.Server.ready)
	}
}

// Err returns a channel that receives an error if the member exits unexpectedly.
func (e *Etcd) Err() <-chan error { return e.err }

// Close stops the member.
func (e *Etcd) Close() {
	e.close.Do(func() { _ = e.cmd.Process.Kill() })
	<-e.ended
}

// ReadyNotify returns a channel that is closed when the member is ready.
func (s *Server) ReadyNotify() <-chan struct{} { return s.ready }

// Stop stops the member.
func (s *Server) Stop() { s.member.Close() }

// Cluster returns s, which provides ClientURLs.
func (s *Server) Cluster() *Server { return s }

// ClientURLs returns the member's client URLs.
func (s *Server) ClientURLs() []string { return s.urls }

func join(urls []url.URL) string {
	var all []string
	for _, u := range urls {
		all = append(all, u.String())
	}
	return strings.Join(all, ",")
}
