package kstate

import (
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// posixLayout is where what lies in a POSIX message queue.
type posixLayout struct {
	info                   structBytes // struct mqueue_inode_info
	inode, tree            kmem.Field
	count, bytes           kmem.Field
	owner                  kmem.Field
	notify, signal, value  kmem.Field
	leaf                   structBytes // struct posix_msg_tree_node
	node, messages         kmem.Field
	left, right            kmem.Field
	message, segment       structBytes // struct msg_msg, struct msg_msgseg; the text is behind them
	priority, length, more kmem.Field
	references             kmem.Field // of a struct dentry
}

func (l *posixLayout) find(s *finder) {
	type fields = map[string]*kmem.Field
	l.info = s.find("mqueue_inode_info", fields{
		"vfs_inode": &l.inode, "msg_tree.rb_node": &l.tree, "attr.mq_curmsgs": &l.count, "qsize": &l.bytes, "notify_owner": &l.owner,
		"notify.sigev_notify": &l.notify, "notify.sigev_signo": &l.signal, "notify.sigev_value": &l.value,
	})
	l.leaf = s.find("posix_msg_tree_node", fields{"rb_node": &l.node, "msg_list": &l.messages})
	s.find("rb_node", fields{"rb_left": &l.left, "rb_right": &l.right})
	l.message = s.find("msg_msg", fields{"m_type": &l.priority, "m_ts": &l.length, "next": &l.more})
	l.segment = s.find("msg_msgseg", nil)
	s.find("dentry", fields{"d_lockref.count": &l.references})
}

// errMixed says that a queue was read while it changed.
var errMixed = errors.New("the queue's content keeps changing")

// PosixMessages reads what is in the queue that a descriptor of the calling thread is of, in the order of reception. Nobody
// is to use it meanwhile.
func (r *IPCReader) PosixMessages(fd int) ([]image.QueuedMessage, error) {
	const patience = time.Second
	for began := time.Now(); ; runtime.Gosched() {
		messages, err := r.posixMessages(fd)
		if err == nil {
			return messages, nil
		}
		if time.Since(began) > patience {
			return nil, fmt.Errorf("reading a POSIX message queue: %w", err)
		}
	}
}

func (r *IPCReader) posixMessages(fd int) ([]image.QueuedMessage, error) {
	l := &r.posix
	info, err := r.posixInfo(fd)
	if err != nil {
		return nil, err
	}
	var all []image.QueuedMessage
	if err := r.leaves(l.tree.Number(info), &all, 0); err != nil {
		return nil, err
	}
	held := 0
	for _, m := range all {
		held += len(m.Text)
	}
	if uint64(len(all)) != l.count.Number(info) || uint64(held) != l.bytes.Number(info) {
		return nil, errMixed
	}
	return all, nil
}

// posixInfo is a copy of a queue's struct mqueue_inode_info.
func (r *IPCReader) posixInfo(fd int) ([]byte, error) {
	inode, err := r.inode(fd)
	if err != nil {
		return nil, err
	}
	return r.copy(inode-uint64(r.posix.inode.Offset()), r.posix.info)
}

// Notification tells which process is told of the next message in the queue that a descriptor of the calling thread is of,
// and how; nil: none is.
func (r *IPCReader) Notification(fd int) (*image.Notification, error) {
	l := &r.posix
	info, err := r.posixInfo(fd)
	if err != nil {
		return nil, err
	}
	pid, err := r.process(l.owner.Number(info))
	if err != nil || pid == 0 {
		return nil, err
	}
	return &image.Notification{PID: pid, Way: int(l.notify.Number(info)), Signal: int(l.signal.Number(info)), Value: l.value.Number(info)}, nil
}

// leaves reads the messages of a part of the tree, in which they are sorted by priority: the highest come first.
func (r *IPCReader) leaves(node uint64, to *[]image.QueuedMessage, depth int) error {
	const deepest = 64
	if node == 0 {
		return nil
	}
	if depth > deepest {
		return errMixed
	}
	l := &r.posix
	at := node - uint64(l.node.Offset())
	leaf, err := r.copy(at, l.leaf)
	if err != nil {
		return err
	}
	child := func(side kmem.Field) error {
		return r.leaves(side.Within(l.node.Offset()).Number(leaf), to, depth+1)
	}
	if err := child(l.right); err != nil {
		return err
	}
	err = r.list(at+uint64(l.messages.Offset()), kmem.Field{}, l.message, func(at uint64, message []byte) error {
		text, err := r.text(at, message)
		*to = append(*to, image.QueuedMessage{Type: int64(l.priority.Number(message)), Text: text})
		return err
	})
	if err != nil {
		return err
	}
	return child(l.left)
}

// text is that of a message. It begins behind the message's struct, and goes on behind others, each in a page.
func (r *IPCReader) text(at uint64, message []byte) ([]byte, error) {
	l := &r.posix
	left, more := l.length.Number(message), l.more.Number(message)
	if left > image.MaxQueuedMessage {
		return nil, errMixed
	}
	var text []byte
	for head := uint64(l.message); ; head = uint64(l.segment) {
		piece, err := r.copy(at+head, structBytes(min(left, image.PageSize-head)))
		if err != nil {
			return nil, err
		}
		text = append(text, piece...)
		if left -= uint64(len(piece)); left == 0 {
			return text, nil
		}
		if at = more; at == 0 {
			return nil, errMixed
		}
		next, err := r.copy(at, l.segment)
		if err != nil {
			return nil, err
		}
		more = binary.NativeEndian.Uint64(next)
	}
}

// Opened counts how often the file behind a descriptor of the calling thread is open under the same name: how many open
// file descriptions there are, and who looks at them just now.
func (r *IPCReader) Opened(fd int) (int, error) {
	file, err := r.memory.File(fd)
	if err != nil {
		return 0, err
	}
	name, err := r.follow(file, r.fileDentry)
	if err != nil {
		return 0, err
	}
	b, err := r.copy(name, structBytes(r.posix.references.Offset()+4))
	if err != nil {
		return 0, err
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return 0, err
	}
	return int(r.posix.references.Number(b)) - int(st.Nlink), nil // its directory holds it, too
}
