# R: forked workers sort the vectors that they have inherited.
set.seed(1)
parts <- lapply(seq_len(160 * as.numeric(commandArgs(TRUE))), function(index) runif(1e6))
sums <- parallel::mclapply(parts, function(x) sum(sort(x) * seq_along(x)), mc.cores = 3)
print(unlist(sums), digits = 15)
