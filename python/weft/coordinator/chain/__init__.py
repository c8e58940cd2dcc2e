"""The Byzantine fault tolerant mode: members submit signed commands, and each decides them again before it votes.

    writer        signs the waiting commands as a request, and answers their callers at the commit
    requests      the format of a request
    blocks        the pure function from requests to a block
    application   what CometBFT calls
    cache         the journal and the checkpoint, which only save replaying the chain
    writer_watch  polls the writer, and complains when it is unresponsive
    member        assembles these parts
    membership    a member's settings
    directory     a member's files
    founding      writes a chain file

docs/reference/chain.md has the guarantees and their limits.
"""
