package server

import (
	"encoding/json"
	"errors"
	"net/http"
	"strconv"

	"fediversity.eu/tf-hosts/backend/api"
)

// done answers a request that returns nothing but its success.
func (s *Server) done(c *call, err error) {
	if err != nil {
		s.error(c, err)
		return
	}
	c.body(http.StatusOK, nil)
}

// error answers with the status of err, and with the holder if another lock is held. The text of
// an unexpected error goes only to the log, because it may name files of this machine.
func (s *Server) error(c *call, err error) {
	if errors.Is(err, errBusy) {
		c.Header().Set("Retry-After", "1")
		c.fail(http.StatusServiceUnavailable, err.Error())
		return
	}
	if api.Status(err) == http.StatusInternalServerError {
		s.cfg.Logger.Error("internal error", "name", c.name, "method", c.r.Method, "error", err)
		c.fail(http.StatusInternalServerError, "internal error; see the log of the state server")
		return
	}
	if locked, ok := errors.AsType[*api.LockedError](err); ok {
		c.json(api.Status(err), locked.Holder)
		return
	}
	c.fail(api.Status(err), err.Error())
}

// fail answers with a status and the body {"error": message}.
func (c *call) fail(status int, message string) {
	c.json(status, map[string]string{"error": message})
}

func (c *call) text(status int, line string) {
	c.Header().Set("Content-Type", "text/plain")
	c.WriteHeader(status)
	_, _ = c.Write([]byte(line + "\n"))
}

func (c *call) json(status int, v any) {
	b, err := json.Marshal(v)
	if err != nil { // v is always a plain struct or map
		panic(err)
	}
	c.body(status, append(b, '\n'))
}

func (c *call) body(status int, b []byte) {
	c.Header().Set("Content-Type", "application/json")
	c.Header().Set("Content-Length", strconv.Itoa(len(b)))
	c.WriteHeader(status)
	_, _ = c.Write(b)
}
