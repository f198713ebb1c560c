package conntrack

// From include/uapi/linux/netfilter/nfnetlink_conntrack.h.
const (
	ipctnlMsgCtNew    = 0
	ipctnlMsgCtGet    = 1
	ipctnlMsgCtDelete = 2

	ctaNatSrc       = 6
	ctaNatDst       = 13
	ctaNatV4Minip   = 1
	ctaNatProto     = 3
	ctaNatV6Minip   = 4
	ctaProtonatPort = 1 // CTA_PROTONAT_PORT_MIN
)

// From include/uapi/linux/netfilter/nf_conntrack_tcp.h.
const (
	ipCtTCPFlagSackPerm  = 0x02
	ipCtTCPFlagBeLiberal = 0x08
)
