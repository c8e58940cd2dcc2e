"""PyTorch tensors, as their bytes. They come back on the CPU, and detached from autograd."""

from typing import Any

import torch

from weft.client.sharing.stored_form import Node, Packer, Unpacker, UnsupportedValueError, Write
from weft.model.errors import BadArgument


def pack(value: Any, packer: Packer) -> Node:
    """The node of a dense tensor."""
    if type(value) not in (torch.Tensor, torch.nn.Parameter):
        raise UnsupportedValueError(f"a value of type {type(value).__qualname__}")
    if value.layout != torch.strided or value.is_quantized or value.is_nested or value.is_meta:
        raise UnsupportedValueError("a sparse, quantized, nested or meta tensor")
    names = getattr(value, "names", ())

    def produce(write: Write) -> None:
        if value.numel():
            dense = (
                (value.rename(None) if any(names) else value).detach().cpu().resolve_conj().resolve_neg().contiguous()
            )
            write(dense.as_strided((dense.numel(),), (1,)).view(torch.uint8).numpy())

    # Tied weights are several tensors of the same elements, and stay tied.
    view = (value.device, value.data_ptr(), value.dtype, value.shape, value.stride(), value.is_conj(), value.is_neg())
    part = packer.part(value.numel() * value.element_size(), produce, view if value.data_ptr() else None)
    node = ["torch.Tensor", str(value.dtype).removeprefix("torch."), list(value.shape), part]
    return packer.with_state("torch", node, names=any(names) and names, attributes=vars(value))


def unpack(node: Node, unpacker: Unpacker) -> Any:
    """The tensor of such a node. PyTorch has no read-only tensors, so it is in memory that this process may change."""
    _, name, shape, part = node
    if not isinstance(dtype := vars(torch).get(name), torch.dtype):
        raise BadArgument(f"this version of PyTorch has no dtype {name!r}; upgrade it")
    if 0 in shape:
        return torch.empty(shape, dtype=dtype)
    return torch.from_numpy(unpacker.part(part, writable=True)).view(dtype).reshape(shape)


def restore(tensor: Any, state: dict[str, Any]) -> Any:
    """A tensor with the names of its dimensions, and its attributes."""
    if "names" in state:
        tensor = tensor.refine_names(*state["names"])
    vars(tensor).update(state.get("attributes", {}))
    return tensor
