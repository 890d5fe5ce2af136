"""The examples in the help, by command. A line that starts with `#` explains the next lines."""

from typing import Final

_ETCD_OPTIONS: Final = "--etcd http://m1:2379 --cluster-key-file cluster.key"

EXAMPLES: Final = {
    "": """
        # Run a store with its web console, then check it from another terminal
        ostraka serve ./store --console-port 9002
        ostraka admin status
        # Copy everything from MinIO
        ostraka import http://minio:9000""",
    "serve": """
        # Try it out: six drive directories inside ./store, and the web console
        ostraka serve ./store --console-port 9002
        # Use four mounted drives, and accept clients from other machines
        ostraka serve /srv/ostraka --drive '/mnt/d{1...4}' --bind 0.0.0.0
        # Serve HTTPS
        ostraka serve /srv/ostraka --tls-cert cert.pem --tls-key key.pem""",
    "server": """
        # In place of `minio server`, with MINIO_ROOT_USER and MINIO_ROOT_PASSWORD set
        ostraka server /data --console-address :9001""",
    "sandbox": """
        # Run a command against a new store with one bucket
        ostraka sandbox --bucket photos -- aws s3 ls
        # Print the endpoint and keys as JSON, and run until stopped
        ostraka sandbox --port 9000""",
    "up": """
        # On the first of three machines
        ostraka up --drive /mnt/d1 --drive /mnt/d2
        # On each of the others, with a token that the first one printed
        ostraka up --join TOKEN --drive /mnt/d1 --drive /mnt/d2
        # Change stored settings. The prefix --no- turns a stored switch off
        ostraka up --grace 30m --no-any-region""",
    "invite": """
        ostraka invite
        # Take back every token that this machine has issued
        ostraka invite --revoke all""",
    "admin secrets rotate-root-keys": """
        ostraka admin secrets rotate-root-keys
        # Once all clients have the new keys
        ostraka admin secrets rotate-root-keys --finish""",
    "admin secrets rotate-cluster-key": "ostraka admin secrets rotate-cluster-key --export new.key",
    "admin secrets rotate-ca": "ostraka admin secrets rotate-ca",
    "admin secrets lock-out": "ostraka admin secrets lock-out m3 --export new.key",
    "leave": "ostraka leave",
    "root-keys": "ostraka root-keys",
    "node": f"ostraka node --drive '/mnt/d{{1...4}}' --listen 10.0.0.1:9100 {_ETCD_OPTIONS}",
    "gateway": f"ostraka gateway --bind 0.0.0.0 {_ETCD_OPTIONS}",
    "keeper": f"""
        ostraka keeper --grace 30m {_ETCD_OPTIONS}
        # With the records in PostgreSQL
        ostraka keeper --metadata postgresql://ostraka@db1,db2,db3/ostraka --metadata-password-file db.password {_ETCD_OPTIONS}""",
    "maintain-etcd": "ostraka maintain-etcd --member etcd1 --etcd http://etcd1:2379",
    "console": """
        # For a store on this machine
        ostraka console
        # For a store elsewhere
        ostraka console --endpoint https://s3.example.com --admin-url https://admin.example.com""",
    "import": """
        # See what would be copied, then copy it
        ostraka import http://minio:9000 --dry-run
        ostraka import http://minio:9000
        # Copy one bucket, at no more than 50 MB per second
        ostraka import http://minio:9000 --bucket photos --bandwidth 50MB""",
    "cosi": "ostraka cosi --endpoint http://ostraka:9000 --driver-name ostraka.example.com",
    "help": "ostraka help admin user create",
    "version": "ostraka version",
    "completion": """
        # bash: add this to ~/.bashrc
        source <(ostraka completion bash)
        # zsh: add this to ~/.zshrc, after compinit
        source <(ostraka completion zsh)
        # fish
        ostraka completion fish > ~/.config/fish/completions/ostraka.fish""",
    "admin": """
        # Check the store on this machine
        ostraka admin status
        # Create a user who can read all buckets
        ostraka admin user create alice
        ostraka admin policy attach AmazonS3ReadOnlyAccess --user alice
        ostraka admin access-key create --user alice""",
    "admin init": f"ostraka admin init --drives 6 --scheme 4+2 --wait 5m {_ETCD_OPTIONS}",
    "admin key": "ostraka admin key /etc/ostraka/cluster.key",
    "admin migrate": "ostraka admin migrate /srv/ostraka --etcd http://m1:2379",
    "admin status": """
        ostraka admin status
        ostraka admin status --dir /srv/ostraka --watch""",
    "admin ok-to-stop": """
        # Reboot a machine as soon as that is safe
        ostraka admin ok-to-stop m2 --wait 1h && ssh m2 reboot""",
    "admin upgrade finish": "ostraka admin upgrade finish",
    "admin trace": """
        # Server errors
        ostraka admin trace --status 5
        # Slow requests for one bucket
        ostraka admin trace --bucket photos --slower 500ms""",
    "admin top": "ostraka admin top --every 5s",
    "admin doctor": "ostraka admin doctor",
    "admin clock show": "ostraka admin clock show",
    "admin clock confirm": "ostraka admin clock confirm",
    "admin speedtest": """
        ostraka admin speedtest
        ostraka admin speedtest --size 64KiB --seconds 10s""",
    "admin account create": "ostraka admin account create research",
    "admin account list": "ostraka admin account list",
    "admin account delete": "ostraka admin account delete research",
    "admin account quota set": "ostraka admin account quota set research --max-bytes 2TiB",
    "admin account quota show": "ostraka admin account quota show research",
    "admin account quota clear": "ostraka admin account quota clear research",
    "admin limit set": """
        ostraka admin limit set user alice --requests 100 --bandwidth 50MB
        ostraka admin limit set bucket photos --bandwidth 1GiB""",
    "admin limit show": "ostraka admin limit show user research/alice",
    "admin limit clear": "ostraka admin limit clear account research",
    "admin limit list": "ostraka admin limit list",
    "admin limit usage": "ostraka admin limit usage",
    "admin kms-key create": "ostraka admin kms-key create team-a",
    "admin kms-key list": "ostraka admin kms-key list",
    "admin kms-key rotate": "ostraka admin kms-key rotate team-a",
    "admin bucket list": "ostraka admin bucket list",
    "admin bucket show": "ostraka admin bucket show photos",
    "admin bucket compression": """
        ostraka admin bucket compression logs on
        ostraka admin bucket compression logs default""",
    "admin bucket scheme": """
        ostraka admin bucket scheme archive 10+4
        ostraka admin bucket scheme thumbnails 1+2 --drive-class ssd
        ostraka admin bucket scheme archive default""",
    "admin site invite": "ostraka admin site invite --address https://s3.example.com",
    "admin site join": "ostraka admin site join TOKEN --address https://standby.example.com",
    "admin site status": "ostraka admin site status",
    "admin site compare": "ostraka admin site compare --read-data",
    "admin site promote": """
        ostraka admin site promote
        ostraka admin site promote --force""",
    "admin offsite start": "ostraka admin offsite start https://s3.example.net/copy --access-key KEY --secret-key-file secret",
    "admin offsite status": "ostraka admin offsite status",
    "admin offsite compare": "ostraka admin offsite compare --read-data",
    "admin offsite restore": "ostraka admin offsite restore https://s3.example.net/copy --access-key KEY --secret-key-file secret --old-key-file cluster.key",
    "admin offsite stop": "ostraka admin offsite stop",
    "admin site remove": "ostraka admin site remove",
    "admin bucket reencode": """
        ostraka admin bucket reencode archive --dry-run
        ostraka admin bucket reencode archive --prefix 2025/""",
    "admin bucket changes": """
        # Show the changes to one folder as they happen
        ostraka admin bucket changes photos --prefix 2026/ --follow""",
    "admin bucket history": """
        # Keep replaced and deleted objects for a week
        ostraka admin bucket history photos --keep 7d
        # See how far back the bucket can be rewound
        ostraka admin bucket history photos""",
    "admin bucket rewind": """
        # See what would change, then undo the last two hours
        ostraka admin bucket rewind photos --to '2h ago' --dry-run
        ostraka admin bucket rewind photos --to '2h ago'
        # Restore one folder of a snapshot into another bucket
        ostraka admin bucket rewind photos --to nightly --prefix 2026/ --into recovered""",
    "admin bucket purge": "ostraka admin bucket purge photos people/ada.jpg",
    "admin bucket deleted": "ostraka admin bucket deleted",
    "admin bucket undelete": """
        ostraka admin bucket undelete photos
        # If a new bucket has taken the name
        ostraka admin bucket undelete photos --as old-photos""",
    "admin bucket discard": "ostraka admin bucket discard photos",
    "admin bucket snapshot create": "ostraka admin bucket snapshot create photos nightly",
    "admin bucket snapshot list": "ostraka admin bucket snapshot list photos",
    "admin bucket snapshot delete": "ostraka admin bucket snapshot delete photos nightly",
    "admin bucket quota set": """
        ostraka admin bucket quota set photos --max-bytes 10G
        ostraka admin bucket quota set logs --max-bytes 1TiB --max-objects 1000000""",
    "admin bucket quota show": "ostraka admin bucket quota show photos",
    "admin bucket quota clear": "ostraka admin bucket quota clear photos",
    "admin drive list": "ostraka admin drive list",
    "admin drive add": """
        # On one machine
        ostraka admin drive add /mnt/d7
        # In a cluster, add every drive that a node offers
        ostraka admin drive add --all""",
    "admin drive drain": """
        ostraka admin drive drain /mnt/d3 --dry-run
        ostraka admin drive drain /mnt/d3""",
    "admin drive set-class": "ostraka admin drive set-class ssd /mnt/d1 /mnt/d2 /mnt/d3",
    "admin drive reweight": "ostraka admin drive reweight --dry-run",
    "admin drive out": "ostraka admin drive out /mnt/d3",
    "admin drive remove": "ostraka admin drive remove /mnt/d3",
    "admin drive replace": "ostraka admin drive replace 3f9c2a 81d4e7",
    "admin drive adopt": "ostraka admin drive adopt /mnt/d3",
    "admin node list": "ostraka admin node list",
    "admin map show": "ostraka admin map show",
    "admin map balance": "ostraka admin map balance --dry-run",
    "admin map plan": "ostraka admin map plan drain 3f9c2a",
    "admin scheme set": "ostraka admin scheme set 8+3",
    "admin scheme class set": "ostraka admin scheme class set GLACIER_IR 10+2",
    "admin scheme class unset": "ostraka admin scheme class unset GLACIER_IR",
    "admin scheme class list": "ostraka admin scheme class list",
    "admin object locate": "ostraka admin object locate photos 2026/beach.jpg",
    "admin object lost": """
        ostraka admin object lost
        ostraka admin object lost photos --prefix 2026/""",
    "admin rebuild directory": "ostraka admin rebuild directory /srv/ostraka",
    "admin rebuild keep": "ostraka admin rebuild keep --dir /srv/ostraka --drive /mnt/d1",
    "admin rebuild cluster": f"ostraka admin rebuild cluster --drive /mnt/d1 --drives 12 {_ETCD_OPTIONS}",
    "admin rebuild later": """
        ostraka admin rebuild later
        ostraka admin rebuild later --put-back --only photos/beach.jpg""",
    "admin rebuild confirm": "ostraka admin rebuild confirm",
    "admin orphans list": "ostraka admin orphans list",
    "admin orphans restore": "ostraka admin orphans restore --only photos/beach.jpg",
    "admin orphans resume": "ostraka admin orphans resume",
    "admin metadata move": """
        # After restarting the keepers and gateways with --metadata
        ostraka admin metadata move
        ostraka admin metadata move --cancel""",
    "admin metadata add-checksums": "ostraka admin metadata add-checksums",
    "admin user create": """
        # Create a user, then give it permissions and a key
        ostraka admin user create alice
        ostraka admin policy attach AmazonS3FullAccess --user alice
        ostraka admin access-key create --user alice""",
    "admin user list": "ostraka admin user list",
    "admin user delete": "ostraka admin user delete alice",
    "admin user show": "ostraka admin user show alice",
    "admin access-key create": """
        ostraka admin access-key create --user alice
        # A key that expires, and may do only what the policy allows
        ostraka admin access-key create --user alice --policy read-only.json --until 2030-01-31""",
    "admin access-key list": "ostraka admin access-key list --user alice",
    "admin access-key delete": "ostraka admin access-key delete AKIAEXAMPLE --user alice",
    "admin access-key enable": "ostraka admin access-key enable AKIAEXAMPLE",
    "admin access-key disable": "ostraka admin access-key disable AKIAEXAMPLE",
    "admin access-key show": "ostraka admin access-key show AKIAEXAMPLE",
    "admin access-key revoke": "ostraka admin access-key revoke AKIAEXAMPLE --with-created",
    "admin administrator add": """
        ostraka admin administrator add --user alice
        ostraka admin administrator add --ldap-group cn=support,dc=example,dc=com --observer""",
    "admin administrator list": "ostraka admin administrator list",
    "admin administrator remove": "ostraka admin administrator remove 3f9c2a7be01d4c58",
    "admin group show": "ostraka admin group show editors",
    "admin group list": "ostraka admin group list",
    "admin group create": "ostraka admin group create editors",
    "admin group delete": "ostraka admin group delete editors",
    "admin group add": "ostraka admin group add editors --user alice",
    "admin group remove": "ostraka admin group remove editors --user alice",
    "admin role create": """
        # Let alice assume the role. `ostraka admin user show alice` shows her ARN
        echo '{"Version": "2012-10-17", "Statement": [{
        "Effect": "Allow", "Action": "sts:AssumeRole",
        "Principal": {"AWS": "arn:aws:iam::000000000000:user/alice"}
        }]}' > trust-policy.json
        ostraka admin role create deploy trust-policy.json""",
    "admin role list": "ostraka admin role list",
    "admin role show": "ostraka admin role show deploy",
    "admin role delete": "ostraka admin role delete deploy",
    "admin policy": """
        ostraka admin policy create backups-write policy.json
        ostraka admin policy attach backups-write --user alice""",
    "admin policy show": "ostraka admin policy show AmazonS3ReadOnlyAccess",
    "admin policy create": "ostraka admin policy create backups-write policy.json",
    "admin policy list": "ostraka admin policy list",
    "admin policy delete": "ostraka admin policy delete backups-write",
    "admin policy attach": """
        ostraka admin policy attach backups-write --user alice
        ostraka admin policy attach AmazonS3ReadOnlyAccess --group editors""",
    "admin policy detach": "ostraka admin policy detach backups-write --user alice",
    "admin settings show": "ostraka admin settings show",
    "admin settings set": """
        ostraka admin settings set --recovery-speed high
        ostraka admin settings set --default-keep 7d
        ostraka admin settings set --default-compression on
        ostraka admin settings set --orphan-retention-hours 7d""",
    "admin destination create": """
        ostraka admin destination create thumbnails https://hooks.example.com/s3
        ostraka admin destination create uploads kafka://kafka:9092/uploads""",
    "admin destination list": "ostraka admin destination list",
    "admin destination delete": "ostraka admin destination delete thumbnails",
    "admin destination set-format": "ostraka admin destination set-format pictures thumbnails aws",
    "admin ldap set": """
        # OpenLDAP over TLS, with a second server
        ostraka admin ldap set server_addr=ldap1.example.com,ldap2.example.com lookup_bind_dn=cn=ostraka,dc=example,dc=com user_dn_search_base_dn=ou=people,dc=example,dc=com 'user_dn_search_filter=(uid=%s)' --password-file ldap.password
        # Look up groups too
        ostraka admin ldap set group_search_base_dn=ou=groups,dc=example,dc=com 'group_search_filter=(member=%d)'""",
    "admin ldap show": "ostraka admin ldap show",
    "admin ldap remove": "ostraka admin ldap remove",
    "admin ldap test": "ostraka admin ldap test ann",
    "admin ldap sync": "ostraka admin ldap sync",
    "admin ldap users": "ostraka admin ldap users",
    "admin ldap attach": "ostraka admin ldap attach readwrite --group cn=staff,dc=example,dc=com",
    "admin ldap detach": "ostraka admin ldap detach readwrite --user ann",
    "admin ldap attachments": "ostraka admin ldap attachments",
    "admin ldap key create": "ostraka admin ldap key create ann --valid-for 90d",
    "admin ldap key list": "ostraka admin ldap key list --user ann",
    "admin ldap key delete": "ostraka admin ldap key delete AKIAIOSFODNN7EXAMPLE",
    "admin remote create": "ostraka admin remote create offsite https://s3.example.com"
    " --access-key AKIAEXAMPLE --secret-key-file secret.txt",
    "admin remote list": "ostraka admin remote list",
    "admin remote delete": "ostraka admin remote delete offsite",
    "admin replication resync": "ostraka admin replication resync photos --to offsite/photos",
    "admin backup create": "ostraka admin backup create /backup/ostraka.tar",
    "admin backup restore-settings": "ostraka admin backup restore-settings /backup/ostraka.tar",
    "admin backup check": "ostraka admin backup check /backup/ostraka.tar",
    "admin backup restore": "ostraka admin backup restore /backup/ostraka.tar /srv/ostraka",
}
