package docs

import (
	"flag"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/internal/testutil/slot"
)

// applicationName is the name under which the test binary acts as the service of the guides.
const applicationName = "application"

func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == applicationName {
		panic(serveApplication(os.Args[1:]))
	}
	slot.LiftLimit()
	m.Run()
}

func executable(t *testing.T) string {
	t.Helper()
	path, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// serveApplication answers the guides' HTTP, gRPC and UDP checks until it fails.
func serveApplication(args []string) error {
	flags := flag.NewFlagSet(applicationName, flag.ExitOnError)
	listen := flags.String("listen", ":8080", "HTTP address")
	udp := flags.String("udp", "127.0.0.1:0", "UDP address")
	cert := flags.String("cert", "", "certificate file for gRPC")
	key := flags.String("key", "", "key file for -cert")
	if err := flags.Parse(args); err != nil {
		return err
	}

	var options []grpc.ServerOption
	if *cert != "" {
		creds, err := credentials.NewServerTLSFromFile(*cert, *key)
		if err != nil {
			return err
		}
		options = append(options, grpc.Creds(creds))
	}
	rpc, statuses := grpc.NewServer(options...), health.NewServer()
	statuses.SetServingStatus("shop.Cart", grpc_health_v1.HealthCheckResponse_SERVING)
	grpc_health_v1.RegisterHealthServer(rpc, statuses)
	l, err := net.Listen("tcp", ":9090")
	if err != nil {
		return err
	}
	go func() { panic(rpc.Serve(l)) }()

	// A UDP check that expects no answer passes if the port is open.
	packets, err := net.ListenPacket("udp", *udp)
	if err != nil {
		return err
	}
	defer packets.Close()

	web := &http.Server{Addr: *listen, ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"status": "ok"}`) // the client reports a lost answer
	})}
	return web.ListenAndServe()
}
