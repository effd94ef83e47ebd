package server

import (
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v3json"
	"github.com/musterhq/muster/core/api/v3rpc"
)

// What is mounted here stands beside the v3 services and does all it does through them.

// inside connects a part of the server, which has no rights of its own, to them. The first call makes the connection.
func (s *Server) inside(part string) (*grpc.ClientConn, error) {
	conn, err := s.InProcess().Conn(access.Part{Name: part})
	if err == nil {
		s.inner = append(s.inner, conn)
	}
	return conn, err
}

func (s *Server) closeInner() {
	for _, conn := range s.inner {
		_ = conn.Close() // it fails only if it is closed already
	}
}

// mountGateway serves v3 as JSON.
func (s *Server) mountGateway() error {
	conn, err := s.inside("gateway")
	if err != nil {
		return err
	}
	g, err := v3json.New(v3json.Config{Conn: conn, Services: s.cfg.Gateway, Status: v3rpc.Status, Longest: s.router.Longest()})
	if err != nil {
		return err
	}
	g.Register(s.router)
	s.gateway = g
	return nil
}
