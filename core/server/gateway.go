package server

import (
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v3json"
	"github.com/musterhq/muster/core/api/v3rpc"
)

// dialInternal returns an in-process gRPC connection for a component that has no permissions of its
// own. It connects lazily, on the first RPC. closeInternalConns closes the connection.
func (s *Server) dialInternal(part string) (*grpc.ClientConn, error) {
	conn, err := s.InProcess().Conn(access.Part{Name: part})
	if err == nil {
		s.internalConns = append(s.internalConns, conn)
	}
	return conn, err
}

func (s *Server) closeInternalConns() {
	for _, conn := range s.internalConns {
		_ = conn.Close() // fails only if already closed
	}
}

// mountGateway serves the v3 API as JSON.
func (s *Server) mountGateway() error {
	conn, err := s.dialInternal("gateway")
	if err != nil {
		return err
	}
	g, err := v3json.New(v3json.Config{Conn: conn, Services: s.cfg.Gateway, Status: v3rpc.Status, MaxMessageBytes: s.router.MaxJSONBytes()})
	if err != nil {
		return err
	}
	g.Register(s.router)
	s.gateway = g
	return nil
}
