"""The dataset cache in front of real servers: SeaweedFS for S3, and OpenSSH's SFTP server for sshfs."""
