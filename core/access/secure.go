package access

// IsSecure reports whether the connection uses TLS.
func (a Addr) IsSecure() bool { return a.Conn != nil && a.Conn.Secure }
