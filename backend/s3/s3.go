// Package s3 stores a state in a bucket, in the format of OpenTofu's s3 backend with use_lockfile.
//
// The state is the object KEY. The lock is the object KEY.tflock, which is written only if it does not exist. A lock
// stays if its holder dies. The errors wrap those of package api, and contain no credentials.
package s3

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	lockSuffix = ".tflock"
	maxObject  = 512 << 20
	timeout    = 2 * time.Minute // for one request
)

// ErrNoConditions means that the server cannot refuse a second lock.
var ErrNoConditions = errors.New("the server does not support conditional writes (If-None-Match), so two runs could " +
	"hold the lock at once; keep the state in PostgreSQL or on a state server instead")

// errCondition means that the server refused a conditional write.
var errCondition = errors.New("the object has changed")

// Client is a client for one state. It is safe for concurrent use.
type Client struct {
	core        *minio.Core
	http        *http.Client
	bucket, key string
}

// Close closes idle connections. It does not release the lock.
func (c *Client) Close() error {
	c.http.CloseIdleConnections()
	return nil
}

// Get reads the state. It returns api.ErrNotFound if the bucket exists and has none.
func (c *Client) Get(ctx context.Context) (_ []byte, err error) {
	defer c.wrap("reading state from", &err)
	body, _, err := c.get(ctx, c.key)
	if err != nil {
		return nil, err
	}
	if len(body) == 0 { // as in OpenTofu
		return nil, api.ErrNotFound
	}
	if _, err := api.ParseMeta(body); err != nil {
		return nil, fmt.Errorf("the object is not a state: %w", err)
	}
	return body, nil
}

// Post writes the state under the lock lockID. If lockID is empty, nobody may hold the lock.
//
// A bucket cannot check the lock and write in one step. So the write is conditional on the state from before the check:
// a request that is delayed in the network must not replace the state of a later run.
func (c *Client) Post(ctx context.Context, lockID string, body []byte) (err error) {
	defer c.wrap("writing state to", &err)
	var condition minio.PutObjectOptions
	switch _, etag, err := c.get(ctx, c.key); {
	case errors.Is(err, api.ErrNotFound):
		condition.SetMatchETagExcept("*")
	case err != nil:
		return err
	default:
		condition.SetMatchETag(etag)
	}
	write := func(options minio.PutObjectOptions) error {
		if err := c.checkLock(ctx, lockID); err != nil {
			return err
		}
		return c.put(ctx, c.key, body, options)
	}
	err = write(condition)
	if errors.Is(err, errCondition) || errors.Is(err, ErrNoConditions) {
		// If the lock is still ours, an earlier try has arrived, or the server does not support If-Match.
		return write(minio.PutObjectOptions{})
	}
	return err
}

// Lock takes the lock. It returns an *api.LockedError if somebody else holds it.
//
// It writes the lock twice, and succeeds when the server refuses to replace it. This detects servers that ignore the
// condition, such as Garage, without access to a third object. It also recovers from a lost response.
func (c *Client) Lock(ctx context.Context, info api.LockInfo) (err error) {
	defer c.wrap("locking state at", &err)
	info.Path = c.bucket + "/" + c.key
	body, err := json.Marshal(info)
	if err != nil {
		return err
	}
	var ifMissing minio.PutObjectOptions
	ifMissing.SetMatchETagExcept("*")
	for range 4 {
		var holder *api.LockInfo
		if holder, err = c.holder(ctx); err == nil {
			if holder != nil && holder.ID != info.ID {
				return &api.LockedError{Holder: *holder}
			}
			err = c.put(ctx, c.key+lockSuffix, body, ifMissing)
		}
		switch {
		case holder != nil && errors.Is(err, errCondition):
			return nil
		case holder != nil && err == nil:
			return errors.Join(ErrNoConditions, c.removeLock(ctx))
		case err != nil && !errors.Is(err, errCondition) && !errors.Is(err, api.ErrUnavailable):
			return err
		}
	}
	if errors.Is(err, api.ErrUnavailable) {
		return err
	}
	return fmt.Errorf("%w: the lock keeps changing", api.ErrUnavailable)
}

// Unlock releases the lock with the ID of info. It returns api.ErrNotLocked if that lock is not held.
func (c *Client) Unlock(ctx context.Context, info api.LockInfo) error {
	return c.ForceUnlock(ctx, info.ID)
}

// ForceUnlock releases the lock with this ID, whoever took it.
func (c *Client) ForceUnlock(ctx context.Context, id string) (err error) {
	defer c.wrap("unlocking state at", &err)
	if id == "" {
		return fmt.Errorf("%w: the ID of the lock is required", api.ErrNotLocked)
	}
	if err = c.checkLock(ctx, id); errors.Is(err, api.ErrLocked) {
		return fmt.Errorf("%w: %w", api.ErrNotLocked, err)
	} else if err != nil {
		return err
	}
	return c.removeLock(ctx)
}

// Holder returns the lock, or nil if there is none. A damaged lock has no ID.
func (c *Client) Holder(ctx context.Context) (_ *api.LockInfo, err error) {
	defer c.wrap("reading the lock of", &err)
	return c.holder(ctx)
}

func (c *Client) holder(ctx context.Context) (*api.LockInfo, error) {
	body, _, err := c.get(ctx, c.key+lockSuffix)
	if errors.Is(err, api.ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	info, _ := api.ParseHolder(body)
	return &info, nil
}

// checkLock returns nil if the lock id is held, or if id is empty and there is no lock.
func (c *Client) checkLock(ctx context.Context, id string) error {
	switch holder, err := c.holder(ctx); {
	case err != nil:
		return err
	case holder != nil && (id == "" || holder.ID != id):
		return &api.LockedError{Holder: *holder}
	case holder == nil && id != "":
		return fmt.Errorf("%w: the lock %q was released", api.ErrNotLocked, id)
	}
	return nil
}

func (c *Client) get(ctx context.Context, key string) (body []byte, etag string, err error) {
	err = c.request(ctx, func(ctx context.Context) error {
		r, info, _, err := c.core.GetObject(ctx, c.bucket, key, minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		defer r.Close()
		etag = info.ETag
		body, err = io.ReadAll(io.LimitReader(r, maxObject+1))
		return err
	})
	if len(body) > maxObject {
		return nil, "", fmt.Errorf("%w: the limit is %d bytes", api.ErrTooLarge, maxObject)
	}
	return body, etag, err
}

func (c *Client) put(ctx context.Context, key string, body []byte, options minio.PutObjectOptions) error {
	options.ContentType, options.DisableContentSha256 = "application/json", true // no chunks, which some servers lack
	err := c.request(ctx, func(ctx context.Context) error {
		_, err := c.core.PutObject(ctx, c.bucket, key, bytes.NewReader(body), int64(len(body)),
			api.ContentMD5(body), fmt.Sprintf("%x", sha256.Sum256(body)), options)
		return err
	})
	if errors.Is(err, api.ErrNotFound) { // the response to If-Match
		return errCondition
	}
	return err
}

func (c *Client) removeLock(ctx context.Context) error {
	return c.request(ctx, func(ctx context.Context) error {
		return c.core.RemoveObject(ctx, c.bucket, c.key+lockSuffix, minio.RemoveObjectOptions{})
	})
}

// request calls send with a time limit, and translates its error.
func (c *Client) request(ctx context.Context, send func(context.Context) error) error {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := send(limited)
	if err == nil {
		return nil
	}
	response, ok := errors.AsType[minio.ErrorResponse](err)
	if !ok {
		if err = client.Classify(ctx, err); errors.Is(err, api.ErrTLS) {
			return tfhosts.WithExit(tfhosts.ExitFailed, "check the endpoint, or set AWS_CA_BUNDLE to the file with the CA of the server", err)
		}
		return err
	}
	switch response.Code {
	case "NoSuchKey":
		return api.ErrNotFound
	case "NoSuchBucket":
		return fmt.Errorf("the bucket %q does not exist at %s; check its name, or create it", c.bucket, c.core.EndpointURL())
	case "PreconditionFailed", "ConditionalRequestConflict":
		return errCondition
	case "NotImplemented":
		return ErrNoConditions
	case "InvalidAccessKeyId", "SignatureDoesNotMatch", "InvalidToken", "ExpiredToken", "XAdminUserNotFound":
		return fmt.Errorf("%w (%s); check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the profile", api.ErrUnauthorized, response.Code)
	case "AuthorizationHeaderMalformed", "InvalidRegion", "PermanentRedirect":
		return fmt.Errorf("the bucket is in another region; set region in the address, or AWS_REGION: %q", response.Message)
	case "RequestTimeout", "OperationAborted":
		return fmt.Errorf("%w (%s)", api.ErrUnavailable, response.Code)
	}
	if response.StatusCode == 0 || strings.Contains(response.Code, " ") { // not an S3 error; the message may be a web page
		if errors.Is(api.FromStatus(response.StatusCode), api.ErrUnavailable) {
			return fmt.Errorf("%w (status %d)", api.ErrUnavailable, response.StatusCode)
		}
		return fmt.Errorf("%w (%s); check the endpoint %s", api.ErrNoState, response.Code, c.core.EndpointURL())
	}
	kind := api.FromStatus(response.StatusCode)
	if kind == nil || errors.Is(kind, api.ErrNotFound) {
		kind = api.ErrBadRequest
	}
	err = fmt.Errorf("%w (%s: %q)", kind, response.Code, response.Message)
	if errors.Is(kind, api.ErrForbidden) {
		return tfhosts.WithExit(tfhosts.ExitFailed, "check the credentials and their permissions: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE", err)
	}
	return err
}

func (c *Client) wrap(doing string, err *error) {
	if *err != nil {
		*err = fmt.Errorf("%s %q: %w", doing, "s3://"+c.bucket+"/"+c.key, *err)
	}
}
