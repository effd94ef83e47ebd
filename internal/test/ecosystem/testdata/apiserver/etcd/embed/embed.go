// Package embed stands in for etcd's package of that name, as far as Kubernetes' tests use it: what it starts is the program
// that MUSTER names, in a process of its own.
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

// Config is what the tests set of etcd's.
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

// NewConfig has etcd's defaults.
func NewConfig() *Config {
	return &Config{Name: "default", MaxRequestBytes: 1.5 * 1024 * 1024, WatchProgressNotifyInterval: 10 * time.Minute}
}

// InitialClusterFromName is a cluster of this member alone.
func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + join(c.AdvertisePeerUrls)
}

// NewZapLoggerBuilder says who is told of the member's errors.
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
	ended chan struct{} // closed once it is gone and all it said was read
	err   chan error
}

// Server is what etcd has in the process.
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

// Err tells if the member ends by itself.
func (e *Etcd) Err() <-chan error { return e.err }

// Close ends the member.
func (e *Etcd) Close() {
	e.close.Do(func() { _ = e.cmd.Process.Kill() })
	<-e.ended
}

// ReadyNotify is closed once the member serves.
func (s *Server) ReadyNotify() <-chan struct{} { return s.ready }

// Stop ends the member.
func (s *Server) Stop() { s.member.Close() }

// Cluster is the server itself, which knows its URLs.
func (s *Server) Cluster() *Server { return s }

// ClientURLs are where it serves.
func (s *Server) ClientURLs() []string { return s.urls }

func join(urls []url.URL) string {
	var all []string
	for _, u := range urls {
		all = append(all, u.String())
	}
	return strings.Join(all, ",")
}
